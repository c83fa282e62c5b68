// The dialogs that create and edit a custom key store.

import { Variable } from './commands.js';
import { afterReading, openKmsDialog } from './dialog.js';
import { fill, h } from './dom.js';
import { RequestError, kms, show } from './server.js';
import { field } from './widgets.js';

/** The types of key stores, which are also the origins of their keys. @type {Record<string, string>} */
export const KINDS = { AWS_CLOUDHSM: 'CloudHSM key store', EXTERNAL_KEY_STORE: 'External key store' };

/** The most bytes of a proxy configuration file. */
const FILE_BYTES_MAX = 64 * 1024;

/** @param {string | undefined} value @param {object} [properties] */
const text = (value, properties = {}) => h('input', { value: value ?? '', spellcheck: false, autocomplete: 'off', ...properties });

/**
 * What a form starts with. `mock` means that the values are those of the built-in mock.
 * @typedef {{ isNew: boolean, isConnected?: boolean, mock?: boolean, cluster?: string, endpoint?: string, path?: string,
 *   credential?: any, connectivity?: string, service?: string }} Initial
 */

const NEEDS_DISCONNECT = 'Disconnect the key store to change this';

/** A self-signed certificate. The mock HSM accepts any certificate as its trust anchor. */
const SAMPLE_CERTIFICATE = `-----BEGIN CERTIFICATE-----
MIIBjDCCATGgAwIBAgIURSJTLh8YQr4EenH4DDVLb84mcdAwCgYIKoZIzj0EAwIw
GjEYMBYGA1UEAwwPYW55IGNlcnRpZmljYXRlMCAXDTI2MTIyNDA0MzEwN1oYDzIx
MjYxMTMwMDQzMTA3WjAaMRgwFgYDVQQDDA9hbnkgY2VydGlmaWNhdGUwWTATBgcq
hkjOPQIBBggqhkjOPQMBBwNCAASTnBKoYZCfnYFhXr3O8afCs9ktujOnTyCJL58n
QeiSWZQAJgeW2l0Zo+QY4wENlO0S/LicbtkSSuNyijgEjQ3No1MwUTAdBgNVHQ4E
FgQUf1ONGVS7+wXk2CwPiu7t1UB1sRYwHwYDVR0jBBgwFoAUf1ONGVS7+wXk2CwP
iu7t1UB1sRYwDwYDVR0TAQH/BAUwAwEB/zAKBggqhkjOPQQDAgNJADBGAiEA340U
mwurAvmESi67aATve1VvyDDUnfcA8NhXSkBZF8oCIQDh7slMxLowgM1Uk6kiTb81
mSnkkjiSvIvIIZG/ZFNSaw==
-----END CERTIFICATE-----
`;

/** @param {Initial} initial */
function clusterFields({ isNew, isConnected, mock, cluster: id }) {
  const cluster = text(id, { required: true, disabled: isConnected });
  const password = text(mock ? 'kmsPswd' : '', { type: 'password', required: isNew, minLength: 7, maxLength: 32, disabled: isConnected });
  const anchor = h('textarea', { rows: 3, class: 'code', required: true, spellcheck: false, value: mock ? SAMPLE_CERTIFICATE : '' });
  return {
    fields: [
      field('Cluster ID', cluster, isConnected ? NEEDS_DISCONNECT : mock ? 'All fields are prefilled for the mock HSM, whose password is kmsPswd' : undefined),
      field('Password of kmsuser', password, isConnected ? NEEDS_DISCONNECT : isNew ? '7 to 32 characters' : 'Leave empty to keep the current password'),
      isNew && field('Trust anchor certificate', anchor, 'The cluster’s customerCA.crt'),
    ],
    input: () => ({ CloudHsmClusterId: cluster.value, ...(password.value && { KeyStorePassword: password.value }), ...(isNew && { TrustAnchorCertificate: anchor.value }) }),
  };
}

/**
 * Returns the values of an XKS proxy configuration file. Source: AWS KMS Developer Guide, "Proxy configuration file".
 * An error never quotes the file, which holds a secret.
 * @param {File} file
 * @returns {Promise<(string | undefined)[]>} the path, the access key ID, the secret and the endpoint
 */
async function readConfiguration(file) {
  let configuration;
  try {
    configuration = file.size <= FILE_BYTES_MAX && JSON.parse(await file.text());
  } catch {
    throw new RequestError(`${file.name} is not valid JSON.`);
  }
  const { XksProxyUriPath: path, XksProxyAuthenticationCredential: credential, XksProxyUriEndpoint: endpoint } = configuration || {};
  const values = [path, credential?.AccessKeyId, credential?.RawSecretAccessKey, endpoint];
  const isValid = values.every((value) => value === undefined || typeof value === 'string') && (credential ? values[1] && values[2] : path);
  if (isValid) return values;
  throw new RequestError(`${file.name} is not a proxy configuration file. It must have XksProxyUriPath, or XksProxyAuthenticationCredential with AccessKeyId and RawSecretAccessKey.`);
}

/** @param {Initial} initial */
function proxyFields({ isNew, isConnected, mock, ...known }) {
  const endpoint = text(known.endpoint, { type: 'url', required: true, pattern: 'https://.+', disabled: isConnected });
  const path = text(known.path, { required: true, pattern: '/.*kms/xks/v1' });
  const oninput = () => (id.required = secret.required = isNew || id.value !== '' || secret.value !== '');
  const id = text(known.credential?.AccessKeyId, { required: isNew, oninput });
  const secret = text(known.credential?.RawSecretAccessKey, { type: 'password', required: isNew, oninput });
  const connectivity = h('select', { disabled: isConnected }, [['PUBLIC_ENDPOINT', 'Public endpoint'], ['VPC_ENDPOINT_SERVICE', 'VPC endpoint service']].map(
    ([value, label]) => h('option', { value, selected: value === known.connectivity }, label)));
  const service = text(known.service, { disabled: isConnected });
  const outcome = h('p', { role: 'status' });
  const file = h('input', {
    type: 'file', accept: '.json,application/json',
    onchange: async () => {
      const chosen = file.files?.[0];
      if (!chosen) return;
      try {
        const values = await readConfiguration(chosen);
        for (const [nth, input] of [path, id, secret, endpoint].entries()) input.value = (input.disabled ? undefined : values[nth]) ?? input.value;
        fill(outcome, h('span', { class: 'good' }, `Loaded ${chosen.name}`));
        id.dispatchEvent(new Event('input', { bubbles: true }));
      } catch (error) {
        fill(outcome, h('span', { class: 'trouble' }, /** @type {Error} */ (error).message));
      }
    },
  });
  return {
    fields: [
      field('Proxy URI endpoint', endpoint, isConnected ? NEEDS_DISCONNECT : mock ? 'All fields are prefilled for the mock XKS proxy' : 'https:// followed by the proxy’s host name'),
      h('div', null, field('Proxy configuration file', file, 'Optional. A JSON file from the proxy’s vendor that fills in the path and the credential'), outcome),
      field('Proxy URI path', path, 'Must end with /kms/xks/v1'),
      field('Proxy access key ID', id, isNew ? undefined : 'Leave both fields empty to keep the current credential'),
      field('Proxy secret access key', secret),
      h('details', { open: Boolean(known.service) }, h('summary', null, 'VPC connectivity'),
        h('div', { class: 'step' }, field('Connectivity', connectivity), field('VPC endpoint service name', service))),
    ],
    input: () => ({
      XksProxyConnectivity: connectivity.value, XksProxyUriEndpoint: endpoint.value, XksProxyUriPath: path.value,
      ...(id.value && { XksProxyAuthenticationCredential: { AccessKeyId: id.value, RawSecretAccessKey: secret.value } }),
      ...(connectivity.value !== 'PUBLIC_ENDPOINT' && service.value && { XksProxyVpcEndpointServiceName: service.value }),
    }),
  };
}

/** @param {string} kind @param {Initial} initial */
const fieldsOf = (kind, initial) => (kind === 'AWS_CLOUDHSM' ? clusterFields : proxyFields)(initial);

/** Keeps secrets off the screen and out of a shell's history. @param {Record<string, any>} input */
const withoutSecrets = (input) => ({
  ...input,
  ...(input.KeyStorePassword && { KeyStorePassword: new Variable('KEY_STORE_PASSWORD') }),
  ...(input.XksProxyAuthenticationCredential && {
    XksProxyAuthenticationCredential: { ...input.XksProxyAuthenticationCredential, RawSecretAccessKey: new Variable('XKS_SECRET_ACCESS_KEY') },
  }),
});

/**
 * @param {string} region
 * @param {string} kind
 */
export const createStore = (region, kind) => afterReading(async (signal) => {
  const mocks = await show('stand-ins', {}, signal);
  const mock = Boolean(mocks.cluster);
  const name = text(mock ? (kind === 'AWS_CLOUDHSM' ? 'cluster' : 'outside') : '', { required: true, maxLength: 256 });
  const form = fieldsOf(kind, { ...mocks, mock, isNew: true });
  const input = () => ({ CustomKeyStoreName: name.value, CustomKeyStoreType: kind, ...form.input() });
  openKmsDialog({
    region, title: kind === 'AWS_CLOUDHSM' ? 'Create a CloudHSM key store' : 'Create an external key store', verb: 'Create',
    words: 'You can create keys in the key store after you connect it.', done: 'Key store created. Connect it before you create keys in it',
    body: [field('Name', name), ...form.fields], operation: 'CreateCustomKeyStore', input, shownInput: () => withoutSecrets(input()),
  });
});

/**
 * Returns a key store's settings by the members of UpdateCustomKeyStore that change them.
 * @param {any} store
 * @returns {Record<string, string | undefined>}
 */
const settingsOf = ({ CustomKeyStoreName, CloudHsmClusterId, XksProxyConfiguration: proxy }) => ({
  NewCustomKeyStoreName: CustomKeyStoreName, CloudHsmClusterId, XksProxyConnectivity: proxy?.Connectivity, XksProxyUriEndpoint: proxy?.UriEndpoint,
  XksProxyUriPath: proxy?.UriPath, XksProxyVpcEndpointServiceName: proxy?.VpcEndpointServiceName, XksProxyAuthenticationCredential: proxy?.AccessKeyId,
});

/**
 * @param {string} region
 * @param {string} CustomKeyStoreId
 */
export const editStore = (region, CustomKeyStoreId) => afterReading(async (signal) => {
  /** @param {AbortSignal} [abort] */
  const read = async (abort) => (await kms(region, 'DescribeCustomKeyStores', { CustomKeyStoreId }, abort)).CustomKeyStores[0];
  const store = await read(signal);
  const opened = settingsOf(store);
  let seen = opened;
  const name = text(store.CustomKeyStoreName, { required: true, maxLength: 256 });
  const form = fieldsOf(store.CustomKeyStoreType, {
    isNew: false, isConnected: store.ConnectionState === 'CONNECTED', cluster: opened.CloudHsmClusterId, endpoint: opened.XksProxyUriEndpoint,
    path: opened.XksProxyUriPath, connectivity: opened.XksProxyConnectivity, service: opened.XksProxyVpcEndpointServiceName,
  });
  // Only what the user changed is sent.
  const changes = () => Object.fromEntries(Object.entries({ NewCustomKeyStoreName: name.value, ...form.input() }).filter(([member, value]) => value !== opened[member]));
  const input = () => ({ CustomKeyStoreId, ...changes() });
  openKmsDialog({
    region, title: `Edit ${store.CustomKeyStoreName}`, verb: 'Save', done: 'Key store updated', body: [field('Name', name), ...form.fields],
    operation: 'UpdateCustomKeyStore', input, shownInput: () => withoutSecrets(input()),
    verify: async () => {
      const current = settingsOf(await read());
      const conflicts = Object.keys(changes()).filter((member) => current[member] !== seen[member]);
      seen = current;
      if (!conflicts.length) return;
      const values = conflicts.map((member) => `${member.replace(/^New/, '')} is now “${current[member] ?? ''}”`).join(', and ');
      throw new RequestError(`Nothing was changed, because another client has changed the key store: ${values}. Submit again to apply your change anyway.`, 'Conflict');
    },
  });
});
