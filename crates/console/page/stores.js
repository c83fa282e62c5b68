// Custom key stores: keys that live in a CloudHSM cluster or behind an external key store proxy, and the way to them.

import { ask, field } from './actions.js';
import { date, fill, h, tell } from './dom.js';
import { badge, tabs } from './keys.js';
import { Refusal, all, kms, lines, show } from './server.js';

/** What kinds of stores there are. @type {Record<string, string>} */
export const KINDS = { AWS_CLOUDHSM: 'CloudHSM key store', EXTERNAL_KEY_STORE: 'External key store' };

/** Source: AWS KMS API Reference, `ConnectionErrorCode`. @type {Record<string, string>} */
const WHY = {
  INVALID_CREDENTIALS: 'The kmsuser password is incorrect. Edit the key store and enter the current password.',
  CLUSTER_NOT_FOUND: 'No CloudHSM cluster has this ID. Edit the key store and enter an existing cluster ID.',
  NETWORK_ERRORS: 'The HSM or proxy is unreachable. Check that it is running, then disconnect and reconnect the key store.',
  INTERNAL_ERROR: 'An internal error occurred. Disconnect and reconnect the key store.',
  INSUFFICIENT_CLOUDHSM_HSMS: 'The CloudHSM cluster has no active HSM. Add an HSM, then reconnect the key store.',
  USER_LOCKED_OUT: 'The kmsuser account is locked after too many incorrect passwords. Change its password in the cluster and in the key store. For the mock HSM, run “keyrum hsm unlock”.',
  USER_NOT_FOUND: 'The cluster has no kmsuser account. Create it, then edit the key store and enter its password.',
  USER_LOGGED_IN: 'The kmsuser account is already logged in to the cluster. Log it out, then reconnect the key store.',
  XKS_PROXY_ACCESS_DENIED: 'The proxy rejected the credential. Edit the key store and enter the correct credential.',
  XKS_PROXY_NOT_REACHABLE: 'The proxy is unreachable. Check that it is running and that the endpoint is correct, then reconnect the key store.',
  XKS_PROXY_INVALID_RESPONSE: 'The proxy returned an invalid response. Check the proxy’s log.',
  XKS_PROXY_INVALID_CONFIGURATION: 'The proxy’s URI endpoint or path is incorrect. Edit the key store to correct it.',
  XKS_PROXY_TIMED_OUT: 'The proxy timed out. Check its load and network latency.',
  XKS_PROXY_INVALID_TLS_CONFIGURATION: 'The proxy’s TLS certificate is not trusted or does not match the host name. Check the certificate.',
};

/**
 * The stores of the identity's account.
 * @param {string} region
 * @returns {Promise<any[]>}
 */
export const listStores = (region) => all(region, 'DescribeCustomKeyStores', {}, 'CustomKeyStores');

/**
 * Where a store is found, with what says it.
 * @param {string} kind
 * @param {any} known what it begins with
 * @param {boolean} isNew
 */
function place(kind, known, isNew) {
  const text = (/** @type {string | undefined} */ value, /** @type {object} */ more = {}) => h('input', { value: value ?? '', spellcheck: false, autocomplete: 'off', required: isNew, ...more });
  if (kind === 'AWS_CLOUDHSM') {
    const cluster = text(known.cluster, { required: true });
    const password = text(isNew && known.stands ? 'kmsPswd' : '', { type: 'password', minLength: 7, maxLength: 32 });
    const anchor = h('textarea', {
      rows: 3, class: 'code', required: true, spellcheck: false,
      value: known.stands ? '-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n' : '',
    });
    return {
      fields: [
        field('Cluster ID', cluster, known.stands && isNew ? 'Prefilled for the mock HSM, which accepts any password and certificate' : undefined),
        field('Password of kmsuser', password, isNew ? '7 to 32 characters' : 'Leave empty to keep the current password'),
        isNew ? field('Trust anchor certificate', anchor, 'The cluster’s customerCA.crt') : null,
      ],
      input: () => ({
        CloudHsmClusterId: cluster.value, ...(password.value && { KeyStorePassword: password.value }),
        ...(isNew && { TrustAnchorCertificate: anchor.value }),
      }),
    };
  }
  const endpoint = text(known.endpoint, { type: 'url', required: true, pattern: 'https://.+' });
  const path = text(known.path, { required: true, pattern: '/.*kms/xks/v1' });
  const id = text(known.credential?.AccessKeyId);
  const secret = text(known.credential?.RawSecretAccessKey, { type: 'password' });
  const connectivity = h('select', null, ['PUBLIC_ENDPOINT', 'VPC_ENDPOINT_SERVICE'].map((name) => h('option', { value: name, selected: name === known.connectivity }, name === 'PUBLIC_ENDPOINT' ? 'Public endpoint' : 'VPC endpoint service')));
  const service = text(known.service, { required: false });
  return {
    fields: [
      field('Proxy URI endpoint', endpoint, known.stands && isNew ? 'All fields are prefilled for the mock XKS proxy' : 'https:// followed by the proxy’s host name'),
      field('Proxy URI path', path, 'Must end with /kms/xks/v1'),
      field('Proxy access key ID', id, isNew ? undefined : 'Leave both fields empty to keep the current credential'),
      field('Proxy secret access key', secret),
      h('details', null, h('summary', null, 'VPC connectivity'), h('div', { class: 'step' }, field('Connectivity', connectivity), field('VPC endpoint service name', service))),
    ],
    input: () => ({
      XksProxyConnectivity: connectivity.value, XksProxyUriEndpoint: endpoint.value, XksProxyUriPath: path.value,
      ...(id.value && { XksProxyAuthenticationCredential: { AccessKeyId: id.value, RawSecretAccessKey: secret.value } }),
      ...(service.value && { XksProxyVpcEndpointServiceName: service.value }),
    }),
  };
}

/** What a terminal's history should not have. @param {Record<string, any>} input */
const withoutSecrets = (input) => ({
  ...input,
  ...(input.KeyStorePassword && { KeyStorePassword: 'PASSWORD' }),
  ...(input.XksProxyAuthenticationCredential && { XksProxyAuthenticationCredential: { ...input.XksProxyAuthenticationCredential, RawSecretAccessKey: 'SECRET' } }),
});

/**
 * @param {{ title: string, words?: string, body?: (Node | null)[], verb: string, danger?: boolean, done: string, region: string,
 *   operation: string, input: () => Record<string, any>, then: () => void }} what
 */
const askStores = ({ region, operation, input, done, ...what }) => ask({
  ...what,
  line: () => lines(region, operation, withoutSecrets(input())),
  run: async () => {
    await kms(region, operation, input());
    return done;
  },
});

/**
 * @param {string} region
 * @param {string} kind
 * @param {() => void} then
 */
async function create(region, kind, then) {
  const stand = await show('stand-ins');
  const name = h('input', { required: true, maxLength: 256, value: stand.cluster ? (kind === 'AWS_CLOUDHSM' ? 'cluster' : 'outside') : '' });
  const where = place(kind, { ...stand, stands: Boolean(stand.cluster), connectivity: 'PUBLIC_ENDPOINT' }, true);
  askStores({
    title: kind === 'AWS_CLOUDHSM' ? 'Create a CloudHSM key store' : 'Create an external key store', verb: 'Create', region, then,
    words: 'You can create keys in the key store after you connect it.', done: 'Key store created. Connect it before you create keys in it',
    body: [field('Name', name), ...where.fields], operation: 'CreateCustomKeyStore',
    input: () => ({ CustomKeyStoreName: name.value, CustomKeyStoreType: kind, ...where.input() }),
  });
}

/**
 * @param {string} region
 * @param {any} store
 * @param {() => void} then
 */
function edit(region, store, then) {
  const name = h('input', { required: true, maxLength: 256, value: store.CustomKeyStoreName });
  const proxy = store.XksProxyConfiguration;
  const where = place(store.CustomKeyStoreType, {
    cluster: store.CloudHsmClusterId, endpoint: proxy?.UriEndpoint, path: proxy?.UriPath, connectivity: proxy?.Connectivity, service: proxy?.VpcEndpointServiceName,
  }, false);
  const before = where.input();
  askStores({
    title: `Edit ${store.CustomKeyStoreName}`, verb: 'Save', done: 'Key store updated', region, then, body: [field('Name', name), ...where.fields],
    operation: 'UpdateCustomKeyStore',
    // Some of it may change only while the store is not connected, so what stays is not sent.
    input: () => ({
      CustomKeyStoreId: store.CustomKeyStoreId, ...(name.value !== store.CustomKeyStoreName && { NewCustomKeyStoreName: name.value }),
      ...Object.fromEntries(Object.entries(where.input()).filter(([part, value]) => value !== /** @type {any} */ (before)[part])),
    }),
  });
}

/**
 * @param {string} region
 * @param {any} store
 * @param {() => void} then
 */
function card(region, store, then) {
  const { CustomKeyStoreId: id, CustomKeyStoreName: name, CustomKeyStoreType: kind, ConnectionState: state, ConnectionErrorCode: error } = store;
  const input = { CustomKeyStoreId: id };
  const connection = async (/** @type {string} */ operation, /** @type {string} */ done) => {
    const line = lines(region, operation, input);
    try {
      await kms(region, operation, input);
      tell(done, { line });
    } catch (refused) {
      if (!(refused instanceof Refusal)) throw refused;
      tell(refused.message, { bad: true, line });
    }
    then();
  };
  const proxy = store.XksProxyConfiguration;
  const facts = [
    ['Type', KINDS[kind]], ['ID', id], ...(proxy ? [['Proxy', `${proxy.UriEndpoint}${proxy.UriPath}`], ['Credential', proxy.AccessKeyId]] : [['Cluster', store.CloudHsmClusterId]]),
    ['Created', date(store.CreationDate)],
  ];
  /** @type {[boolean, string, () => void][]} */
  const deeds = [
    [['DISCONNECTED'].includes(state), 'Connect', () => connection('ConnectCustomKeyStore', `Connecting ${name}`)],
    [['CONNECTED', 'FAILED'].includes(state), 'Disconnect', () => (state === 'FAILED' ? connection('DisconnectCustomKeyStore', `Disconnecting ${name}`) : askStores({
      title: `Disconnect ${name}?`, words: 'The keys in this key store cannot be used, even for decryption, until you reconnect it.', verb: 'Disconnect', danger: true,
      done: `Disconnecting ${name}`, region, then, operation: 'DisconnectCustomKeyStore', input: () => input,
    }))],
    [!state.endsWith('ING'), 'Edit', () => edit(region, store, then)],
    [['DISCONNECTED', 'FAILED'].includes(state), 'Delete', () => askStores({
      title: `Delete ${name}?`, words: 'The CloudHSM cluster or external key manager is not affected. You cannot delete a key store that still contains KMS keys.', verb: 'Delete', danger: true,
      done: `Deleted ${name}`, region, then, operation: 'DeleteCustomKeyStore', input: () => input,
    })],
  ];
  return h('section', { class: 'card store', 'aria-label': name },
    h('header', null, h('h2', null, name), badge(state),
      h('div', { class: 'deeds acts' }, state === 'CONNECTED' ? h('a', { class: 'button', href: `#/create/${region}/${id}`, 'aria-label': `Create a key in ${name}` }, 'Create key') : null,
        deeds.filter(([there]) => there).map(([, label, onclick]) => h('button', { type: 'button', 'aria-label': `${label} ${name}`, onclick }, label)))),
    error ? h('p', { class: 'trouble' }, `The connection failed. ${WHY[error] ?? ''} (${error})`) : null,
    h('dl', { class: 'facts' }, facts.map(([label, value]) => h('div', null, h('dt', null, label), h('dd', null, value)))));
}

/**
 * @param {HTMLElement} main
 * @param {{ regions: string[] }} frame
 * @param {string} region
 * @returns {Promise<() => void>} ends the view
 */
export async function storesView(main, frame, region) {
  const list = h('div', { class: 'stores' });
  let looking = 0;
  const load = async () => {
    clearTimeout(looking);
    try {
      const found = await listStores(region);
      fill(list, found.length ? found.map((store) => card(region, store, load)) : h('p', { class: 'card none' }, 'This account has no custom key stores in this Region.'));
      // What connects is looked at until it has ended.
      if (found.some((store) => store.ConnectionState.endsWith('ING'))) looking = setTimeout(load, 700);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(list, h('p', { class: 'trouble' }, error.message));
    }
  };
  fill(main,
    h('p', { class: 'back' }, h('a', { href: `#/keys/${region}` }, `Keys in ${region}`)),
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Custom key stores'),
      tabs(frame.regions, 'stores', region),
      Object.entries(KINDS).map(([kind, label]) => h('button', { type: 'button', class: 'acts', onclick: () => create(region, kind, load) }, `Create ${label.replace('External', 'external')}`))),
    h('p', { class: 'soft about' }, 'A custom key store keeps key material in a CloudHSM cluster or behind your own external key store (XKS) proxy. Connect a key store to use its keys.'),
    list);
  await load();
  return () => clearTimeout(looking);
}
