// What to do about a custom key store whose connection failed. Source: AWS KMS API Reference, `ConnectionErrorCode`.

import { keyrumCommand, keyrumDataCommand } from './commands.js';
import { h } from './dom.js';
import { commandBox } from './widgets.js';

/** @import { Fault } from './moments.js' */

/** The cause and the fix of each error code, by the type of key store. @type {Record<string, Record<string, [string, string]>>} */
const ADVICE = {
  AWS_CLOUDHSM: {
    INVALID_CREDENTIALS: ['The kmsuser password is incorrect.', 'Choose Edit and enter the current password of kmsuser. The mock HSM always accepts its initial password, kmsPswd.'],
    CLUSTER_NOT_FOUND: ['The CloudHSM cluster was not found.', 'Make the cluster available again, or choose Edit and enter the ID of a cluster that was restored from its backup.'],
    NETWORK_ERRORS: ['The CloudHSM cluster is unreachable.', 'Check that its HSMs are running and reachable.'],
    INSUFFICIENT_CLOUDHSM_HSMS: ['The CloudHSM cluster has no active HSM.', 'Add an HSM to the cluster.'],
    USER_LOCKED_OUT: ['The kmsuser account is locked after too many incorrect passwords.', 'Unlock kmsuser in the cluster. Then choose Edit and enter its current password. The mock HSM always accepts kmsPswd.'],
    USER_NOT_FOUND: ['The cluster has no kmsuser account.', 'Create that account in the cluster. Then choose Edit and enter its password.'],
    USER_LOGGED_IN: ['The kmsuser account is already logged in to the cluster.', 'Log kmsuser out of the cluster.'],
    SUBNET_NOT_FOUND: ['A subnet of the CloudHSM cluster was deleted.', 'Create a cluster from a backup of this one. Then choose Edit and enter its ID.'],
    INSUFFICIENT_FREE_ADDRESSES_IN_SUBNET: ['A subnet of the CloudHSM cluster has no free IP address.', 'Free an address in each of the cluster’s subnets.'],
  },
  EXTERNAL_KEY_STORE: {
    INVALID_CREDENTIALS: ['The proxy rejected the authentication credential.', 'Choose Edit and enter the access key ID and the secret access key that the proxy expects.'],
    NETWORK_ERRORS: ['The connection to the proxy was interrupted.', 'Check the proxy and the network between it and Keyrum.'],
    XKS_PROXY_ACCESS_DENIED: ['The proxy denies Keyrum’s requests.', 'Change the proxy’s authorization rules to allow them.'],
    XKS_PROXY_NOT_REACHABLE: ['The proxy is unreachable.', 'Check that the proxy is running. If its URI endpoint is wrong, choose Edit and correct it.'],
    XKS_PROXY_INVALID_RESPONSE: ['The proxy returned an invalid response.', 'Repair the proxy. Keyrum’s log names the invalid part of the response.'],
    XKS_PROXY_INVALID_CONFIGURATION: ['The proxy does not accept the key store’s URI path.', 'Choose Edit and correct the proxy URI path.'],
    XKS_PROXY_TIMED_OUT: ['The proxy did not respond within 250 ms.', 'Reduce the proxy’s load or its network latency.'],
    XKS_PROXY_INVALID_TLS_CONFIGURATION: ['The proxy’s TLS certificate is not trusted or does not match the host name.', 'Replace the certificate, or pass its CA to Keyrum with --xks-authority.'],
    XKS_VPC_ENDPOINT_SERVICE_NOT_FOUND: ['The VPC endpoint service was not found.', 'Choose Edit and correct the VPC endpoint service name.'],
    XKS_VPC_ENDPOINT_SERVICE_INVALID_CONFIGURATION: ['The VPC endpoint service does not meet the requirements of an external key store.', 'Correct the service’s configuration.'],
  },
};

/**
 * Returns the cause of a failed connection and the steps that remain. A failed key store accepts only Disconnect.
 * @param {string} kind
 * @param {string} code
 * @param {boolean} isDisconnected
 * @param {Fault[]} [faults] the cluster's active faults
 */
export function advice(kind, code, isDisconnected, faults = []) {
  const mock = kind === 'AWS_CLOUDHSM' ? 'HSM' : 'proxy';
  const [cause, fix] = ADVICE[kind][code] ?? [`The ${kind === 'AWS_CLOUDHSM' ? 'CloudHSM cluster' : 'proxy'} reported an internal error.`, 'Check its log and Keyrum’s.'];
  return h('div', { class: 'trouble advice-steps' }, h('p', null, `The ${isDisconnected ? 'last ' : ''}connection failed. ${cause} (${code})`),
    h('ol', null,
      !isDisconnected && h('li', null, 'Choose Disconnect. A failed key store cannot be edited, connected or deleted.'),
      faults.filter(({ node }) => node === `key store ${mock}`).map(({ what, number }) => h('li', null,
        `If this key store uses the mock ${mock}, clear its injected fault (${what}):`, commandBox(keyrumCommand('fault', 'heal', String(number))))),
      h('li', null, fix, code === 'USER_LOCKED_OUT' && [' This command unlocks the mock HSM:', commandBox(keyrumDataCommand('hsm unlock', [], []))]),
      h('li', null, 'Choose Connect.')));
}
