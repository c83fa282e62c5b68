// The Key stores page: the custom key stores of the identity's account, and their connections.

import { kmsCommand } from './commands.js';
import { openKmsDialog, perform } from './dialog.js';
import { fill, h } from './dom.js';
import { date } from './format.js';
import { address } from './route.js';
import { kms, listAll } from './server.js';
import { cluster } from './store.js';
import { advice } from './store-advice.js';
import { KINDS, createStore, editStore } from './store-form.js';
import { badge, copyable, facts, live } from './widgets.js';

/** @import { Route } from './route.js' */
/** @import { Query } from './store.js' */

/**
 * Returns the query of the key stores of the identity's account.
 * @param {string} region
 * @returns {Query<any[]>}
 */
export const storesQuery = (region) => ({
  regions: [region], needsQuorum: true, load: (signal) => listAll(region, 'DescribeCustomKeyStores', {}, 'CustomKeyStores', signal),
});

/**
 * @param {string} region
 * @param {any} store
 * @param {string | undefined} error the code of the last failed connection
 */
function storeCard(region, store, error) {
  const { CustomKeyStoreId: id, CustomKeyStoreName: name, CustomKeyStoreType: kind, ConnectionState: state, XksProxyConfiguration: proxy } = store;
  const input = { CustomKeyStoreId: id };
  const request = (/** @type {string} */ operation, /** @type {string} */ done) => perform(kmsCommand({ region, operation, input }), async () => {
    await kms(region, operation, input);
    return done;
  });
  const disconnect = () => (state === 'FAILED' ? request('DisconnectCustomKeyStore', `Disconnecting ${name}`) : openKmsDialog({
    region, title: `Disconnect ${name}?`, words: 'The keys in this key store cannot be used, even for decryption, until you reconnect it.', verb: 'Disconnect', danger: true,
    done: `Disconnecting ${name}`, operation: 'DisconnectCustomKeyStore', input: () => input,
  }));
  const remove = () => openKmsDialog({
    region, title: `Delete ${name}?`, verb: 'Delete', danger: true, done: `Deleted ${name}`, operation: 'DeleteCustomKeyStore', input: () => input,
    words: `The ${proxy ? 'external key manager' : 'CloudHSM cluster'} is not affected. You can delete a key store only after all of its KMS keys are deleted.`,
  });
  /** Each action, and the states in which the API accepts it. @type {[string, string[], () => unknown][]} */
  const actions = [
    ['Connect', ['DISCONNECTED'], () => request('ConnectCustomKeyStore', `Connecting ${name}`)],
    ['Disconnect', ['CONNECTED', 'CONNECTING', 'FAILED'], disconnect],
    ['Edit', ['CONNECTED', 'DISCONNECTED'], () => editStore(region, id)],
    ['Delete', ['DISCONNECTED'], remove],
  ];
  return h('section', { class: 'card store', 'aria-label': name },
    h('header', null, h('h2', null, name), badge(state), h('div', { class: 'buttons acts' },
      state === 'CONNECTED' && h('a', { class: 'button', href: address(['create', region, id]), 'aria-label': `Create key in ${name}` }, 'Create key'),
      actions.filter(([, states]) => states.includes(state)).map(([label, , onclick]) => h('button', {
        type: 'button', 'aria-label': `${label} ${name}`, 'data-id': `${id} ${label.replace('Disconnect', 'Connect')}`, onclick,
      }, label)))),
    error && advice(kind, error, state !== 'FAILED', cluster.faults),
    facts([
      ['Type', KINDS[kind]], ['ID', copyable(`the ID of ${name}`, id)], ['Cluster', store.CloudHsmClusterId],
      ['Proxy', proxy && proxy.UriEndpoint + proxy.UriPath], ['VPC service', proxy?.VpcEndpointServiceName], ['Credential', proxy?.AccessKeyId],
      ['Created', date(store.CreationDate)],
    ]));
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function storesView(main, { region, signal }) {
  /** The API drops the error code on Disconnect, which is only the first step of the repair. @type {Map<string, string>} */
  const errors = new Map();
  const query = storesQuery(region);
  // The advice names the active faults, so the cards are also redrawn when those change.
  const load = async (/** @type {AbortSignal} */ abort) => ({ stores: await query.load(abort), faults: cluster.faults });
  const list = live({ regions: query.regions, needsQuorum: true, load }, ({ stores }) => (stores.length ? stores.map((store) => {
    const id = store.CustomKeyStoreId;
    if (store.ConnectionErrorCode) errors.set(id, store.ConnectionErrorCode);
    else if (!store.ConnectionState.startsWith('DISCONNECT')) errors.delete(id);
    return storeCard(region, store, errors.get(id));
  }) : h('p', { class: 'card none' }, 'This account has no custom key stores in this Region.')), signal);
  list.className = 'stores';
  fill(main,
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, `Custom key stores in ${region}`),
      Object.entries(KINDS).map(([kind, label]) => h('button', { type: 'button', class: 'acts', onclick: () => createStore(region, kind) }, `Create ${label.replace('External', 'external')}`))),
    h('p', { class: 'soft about' }, 'A custom key store keeps key material in a CloudHSM cluster or behind your own external key store (XKS) proxy. Connect a key store to use its keys.'),
    list);
}
