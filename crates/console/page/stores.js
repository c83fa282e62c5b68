// Custom key stores: keys that live in a CloudHSM cluster or behind an external key store proxy, and the way to them.

import { ask, field } from './actions.js';
import { date, fill, h, tell } from './dom.js';
import { badge, tabs } from './keys.js';
import { Refusal, all, kms, lines, show } from './server.js';

/** What kinds of stores there are. @type {Record<string, string>} */
export const KINDS = { AWS_CLOUDHSM: 'CloudHSM key store', EXTERNAL_KEY_STORE: 'External key store' };

/** Source: AWS KMS API Reference, `ConnectionErrorCode`. @type {Record<string, string>} */
const WHY = {
  INVALID_CREDENTIALS: 'The password of the cluster’s user kmsuser is another one. Edit the store and enter it.',
  CLUSTER_NOT_FOUND: 'There is no cluster of this id. Edit the store and name one that is there.',
  NETWORK_ERRORS: 'Nothing answers there. See that it runs, disconnect, and connect again.',
  INTERNAL_ERROR: 'Something went wrong inside. Disconnect, and connect again.',
  INSUFFICIENT_CLOUDHSM_HSMS: 'The cluster has no active module. Add one to it, and connect again.',
  USER_LOCKED_OUT: 'The cluster’s user kmsuser is locked out after too many wrong passwords. Change its password there and here. For the mock HSM, run “keyrum hsm unlock”.',
  USER_NOT_FOUND: 'The cluster has no user kmsuser. Make it, and enter its password here.',
  USER_LOGGED_IN: 'The cluster’s user kmsuser is logged in already. Log it out, and connect again.',
  XKS_PROXY_ACCESS_DENIED: 'The proxy takes another credential. Edit the store and enter it.',
  XKS_PROXY_NOT_REACHABLE: 'The proxy does not answer. See that it runs and that the endpoint is right, and connect again.',
  XKS_PROXY_INVALID_RESPONSE: 'What the proxy answers cannot be understood. See its log.',
  XKS_PROXY_INVALID_CONFIGURATION: 'The endpoint or the path is not the proxy’s. Edit the store.',
  XKS_PROXY_TIMED_OUT: 'The proxy takes too long to answer.',
  XKS_PROXY_INVALID_TLS_CONFIGURATION: 'The proxy’s certificate is not one that is believed, or is for another name.',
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
        field('Cluster id', cluster, known.stands && isNew ? 'That of the stand-in, which takes any password and certificate' : undefined),
        field('Password of kmsuser', password, isNew ? '7 to 32 characters' : 'As it is, if it is empty'),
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
      field('Proxy URI endpoint', endpoint, known.stands && isNew ? 'All is filled in for the stand-in' : 'https:// and the proxy’s host'),
      field('Proxy URI path', path, 'It ends with /kms/xks/v1'),
      field('Access key id of the proxy’s credential', id, isNew ? undefined : 'The credential stays, if both are empty'),
      field('Secret access key of the proxy’s credential', secret),
      h('details', null, h('summary', null, 'Through a VPC'), h('div', { class: 'step' }, field('Connectivity', connectivity), field('VPC endpoint service name', service))),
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
    words: 'It holds keys once it is connected.', done: 'The store is there. Connect it to make keys in it',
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
    title: `Edit ${store.CustomKeyStoreName}`, verb: 'Save', done: 'The store is changed', region, then, body: [field('Name', name), ...where.fields],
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
    ['Kind', KINDS[kind]], ['Id', id], ...(proxy ? [['Proxy', `${proxy.UriEndpoint}${proxy.UriPath}`], ['Credential', proxy.AccessKeyId]] : [['Cluster', store.CloudHsmClusterId]]),
    ['Created', date(store.CreationDate)],
  ];
  /** @type {[boolean, string, () => void][]} */
  const deeds = [
    [['DISCONNECTED'].includes(state), 'Connect', () => connection('ConnectCustomKeyStore', `${name} is being connected`)],
    [['CONNECTED', 'FAILED'].includes(state), 'Disconnect', () => (state === 'FAILED' ? connection('DisconnectCustomKeyStore', `${name} is being disconnected`) : askStores({
      title: `Disconnect ${name}?`, words: 'Its keys are unavailable until it is connected again: what they encrypted cannot be decrypted.', verb: 'Disconnect', danger: true,
      done: `${name} is being disconnected`, region, then, operation: 'DisconnectCustomKeyStore', input: () => input,
    }))],
    [!state.endsWith('ING'), 'Edit', () => edit(region, store, then)],
    [['DISCONNECTED', 'FAILED'].includes(state), 'Delete', () => askStores({
      title: `Delete ${name}?`, words: 'What is outside stays as it is. A store that still has keys is not deleted.', verb: 'Delete', danger: true,
      done: `${name} is deleted`, region, then, operation: 'DeleteCustomKeyStore', input: () => input,
    })],
  ];
  return h('section', { class: 'card store', 'aria-label': name },
    h('header', null, h('h2', null, name), badge(state),
      h('div', { class: 'deeds acts' }, state === 'CONNECTED' ? h('a', { class: 'button', href: `#/create/${region}/${id}`, 'aria-label': `Create a key in ${name}` }, 'Create key') : null,
        deeds.filter(([there]) => there).map(([, label, onclick]) => h('button', { type: 'button', 'aria-label': `${label} ${name}`, onclick }, label)))),
    error ? h('p', { class: 'trouble' }, `It could not be connected: ${WHY[error] ?? ''} (${error})`) : null,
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
      fill(list, found.length ? found.map((store) => card(region, store, load)) : h('p', { class: 'card none' }, 'This account has no custom key store here.'));
      // What connects is looked at until it has ended.
      if (found.some((store) => store.ConnectionState.endsWith('ING'))) looking = setTimeout(load, 700);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(list, h('p', { class: 'trouble' }, error.message));
    }
  };
  fill(main,
    h('p', { class: 'back' }, h('a', { href: `#/keys/${region}` }, `Keys of ${region}`)),
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Custom key stores'),
      tabs(frame.regions, 'stores', region),
      Object.entries(KINDS).map(([kind, label]) => h('button', { type: 'button', class: 'acts', onclick: () => create(region, kind, load) }, `Create ${label.replace('External', 'external')}`))),
    h('p', { class: 'soft about' }, 'Keys in such a store have their secret in a CloudHSM cluster, or behind a proxy of your own. Connect the store to use them.'),
    list);
  await load();
  return () => clearTimeout(looking);
}
