/**
 * Starts and controls a Keyrum cluster in tests.
 *
 * This is a CommonJS module, because Jest loads only CommonJS by default. It also works with `import`.
 */
'use strict';

const { Cluster } = require('./cluster.js');
const { KeyrumError } = require('./errors.js');
const { findProgram } = require('./program.js');

/**
 * One node's ID, addresses, data directory and process ID.
 * @typedef {{ id: number, api: string, peer: string, admin: string, data: string, pid: number }} Node
 */

/**
 * A CloudFormation stack, with its resources by logical ID.
 * @typedef {{ name: string, region: string, account: string, outputs: Record<string, string>,
 *   resources: Record<string, { type: string, id: string, arn: string }> }} Stack
 */

/**
 * The addresses of the cluster's endpoint and nodes, and its stacks and project file if it has any.
 * @typedef {{ endpoint: string, regions: Record<string, { nodes: Node[] }>, stacks?: Stack[],
 *   project?: string }} Facts
 */

/**
 * The nearest keyrum.toml describes the deployment. An option overrides the setting of its name.
 * @typedef {object} Options
 * @property {string[]} [regions] Region names (default: us-east-1, eu-west-1). Unsigned requests go to the first.
 * @property {number} [nodes] The number of nodes in each Region (default: 1). Use 3 to test failover.
 * @property {string[]} [seedFiles] Seed files, templates or cdk.out directories, whose keys and roles exist at the
 *   start and after each reset. To choose a stack name or Region, write `STACK@REGION=FILE`.
 * @property {Record<string, string>} [seedParameters] The parameters of the templates.
 * @property {boolean} [enforceIam] Reject unknown roles, principals and access keys, instead of treating them as the
 *   root user.
 * @property {string[]} [flags] Additional flags for `keyrum dev`, such as `['--audit', 'audit']`. `--role` has
 *   the effect of `Cluster.asRole`.
 * @property {string} [program] The path of the `keyrum` binary (default: the result of `findProgram()`).
 * @property {number} [startLimit] The startup timeout in milliseconds (default: 60,000).
 * @property {boolean} [strict] Fail for a notice, such as that of a fault that affected nothing, instead of printing
 *   it (default: KEYRUM_STRICT, or true).
 */

/**
 * Makes a client call as a deployed workload would.
 * @typedef {object} Workload
 * @property {string} [role] Call as a session of this role. See `Cluster.createSession`.
 * @property {string} [viaService] Call through this AWS service, such as `s3`.
 * @property {string} [servicePrincipal] Call as this AWS service, such as `sns.amazonaws.com`.
 * @property {string} [sourceArn] The resource for which that service makes the call.
 */

/**
 * The credentials of a role session, as the AWS SDK's `credentials` option takes them.
 * @typedef {{ accessKeyId: string, secretAccessKey: string, sessionToken: string, expiration: Date }} Session
 */

/**
 * Selects the requests that `Cluster.answer` affects. By default, all requests are affected.
 * @typedef {object} Calls
 * @property {string[]} [operations] Affect only these operations, such as `['Decrypt']`.
 * @property {number} [times] Affect only this many matching requests.
 * @property {number} [share] Affect only this fraction of matching requests, such as 0.1.
 * @property {string} [key] Affect only requests for the key with this ID, ARN or alias.
 * @property {string} [caller] Affect only requests from this principal (a name or an ARN), account or access key ID.
 * @property {string} [region] Affect only requests in this Region.
 * @property {boolean} [afterChange] Execute each request before injecting the fault, so that a write takes effect.
 */

/**
 * Selects what `Cluster.assertFailover` checks.
 * @typedef {object} FailoverOptions
 * @property {string} [lose] The Region to lose (default: each in turn).
 * @property {string} [to] The Region that must take over (default: any other).
 * @property {string[]} [keys] Check only these keys. Each is an ID, an ARN or an alias, and may contain `*`.
 * @property {string[]} [principals] Check only these principals.
 * @property {string[]} [operations] Check only these operations, such as `['Decrypt']`.
 * @property {string[]} [acceptKeys] These keys may break, such as keys that are regional on purpose.
 * @property {string[]} [acceptAliases] These aliases may differ between Regions. Their keys are still checked.
 * @property {string[]} [acceptPrincipals] These principals may break.
 * @property {string[]} [acceptGaps] These parts of the deployment may stay unknown, such as a custom resource.
 * @property {Record<string, string>} [standby] Maps a role to the role that takes over its work.
 */

/**
 * The options of `useCluster`. With `environment: false`, the fixture leaves `process.env` unchanged.
 *
 * `reset` selects the state in which each test starts: `initial` (the default), `snapshot` for the state after the
 * `beforeAll` hooks, or `never` for the state that the other tests left. Concurrent tests require `never`.
 * @typedef {Options & { environment?: boolean, reset?: 'initial' | 'snapshot' | 'never' }} FixtureOptions
 */

/**
 * How a Region fails in an outage: with HTTP status 503, with a connection reset, or with no response.
 * @typedef {'unavailable' | '503' | 'refused' | 'hanging'} OutageMode
 */

/**
 * A handle that ends its scope when you call `clear`, or at the end of an `await using` block.
 * @typedef {AsyncDisposable & { clear(): Promise<void> }} Scope
 */

/**
 * The scope of one injected fault. `number` identifies the fault in `Cluster.calls` and `Cluster.faults`.
 * @typedef {Scope & { number: number }} FaultScope
 */

/**
 * A recorded KMS request. It contains no secrets.
 * @typedef {object} Call
 * @property {number} number The request's sequence number.
 * @property {string} requestId The request ID in the response.
 * @property {string} operation
 * @property {string} region
 * @property {string | null} key The key ID, ARN or alias, as the request names it.
 * @property {Record<string, string> | null} encryptionContext
 * @property {string | null} accessKey The caller's access key ID.
 * @property {number | null} status The HTTP status code. Null while in flight, or if no response was sent.
 * @property {string | null} error The error name, such as `NotFoundException`.
 * @property {string | null} [message] The error's message.
 * @property {boolean} [clientKeptWaiting] Whether the client never gave up on a response that a fault withheld.
 * @property {boolean} [clientGaveUp] Whether the client closed its connection before the response.
 * @property {boolean} [succeededLater] Whether the call has failed, and the same request has succeeded later.
 * @property {string} [messageType] The `MessageType` of Sign or Verify.
 * @property {boolean} [hasMarker] Whether the request asks for a further page of a list.
 * @property {boolean} [truncated] Whether the response is a page of a list, and not the last one.
 * @property {number | null} fault The number of the injected fault that affected the request.
 * @property {string | null} undeclaredRole The ARN of the caller's role if that role does not exist, in which case the
 *   call had the rights of the root user. Null without a `decision`.
 * @property {Decision | null} decision Null if no node has authenticated the call and responded.
 */

/**
 * What the node used for a call.
 * @typedef {object} Decision
 * @property {string} principal The caller's ARN, or a service principal.
 * @property {string} account The account in which key IDs and aliases were looked up.
 * @property {string | null} undeclaredRole
 * @property {string | null} viaService
 * @property {string | null} sourceArn
 * @property {string | null} keyArn The key behind the request's ID, alias or ciphertext.
 * @property {string | null} destinationKeyArn The destination key of ReEncrypt.
 * @property {string | null} readMode
 * @property {boolean} [hasSessionPolicy] Present if a session policy has limited the caller.
 * @property {{ id: string, state: string }} [transientKey] The key that was Creating or Updating, if the call failed
 *   because of that, or described the key.
 * @property {number} [materialVersion] Under `--require-waits`, the position, from 1, of the material that the call
 *   encrypted with or began to rotate away.
 * @property {boolean} lag Whether the call saw the old state of a lag.
 * @property {boolean} [roleFromUrl] Present if the URL of a selected role has replaced the root user.
 * @property {Denial | null} denial
 * @property {string[]} summary The decision as lines of text.
 */

/**
 * Why a call was denied. Only `reason` is set if the node evaluated no policy.
 * @typedef {object} Denial
 * @property {string | null} action
 * @property {string | null} resource
 * @property {string} reason
 * @property {string | null} policy The policy that has the explicit Deny, or the kind of policy that lacks an Allow.
 * @property {number | null} statement The position of the explicit Deny in that policy, from 1.
 * @property {string | null} sid
 * @property {string[]} advice
 */

/**
 * An active fault on one node, endpoint or mock key store.
 * @typedef {object} ActiveFault
 * @property {number} number The fault's number, which all entries of one fault share.
 * @property {string} fault The kind of fault, such as `outage`.
 * @property {string} holder Where the fault is active.
 * @property {string} description
 * @property {string} effects A summary of the fault's effects so far.
 * @property {number} effectCount How many requests, connections, bytes or disk operations the fault has affected.
 */

/**
 * The result of `Cluster.step`.
 * @typedef {object} Step
 * @property {{ from: string, to: string, message: string, key: string | null } | null} delivered The delivered message,
 *   or null if none was waiting.
 * @property {number} waiting The number of messages that are still waiting.
 */

exports.Cluster = Cluster;
exports.KeyrumError = KeyrumError;
exports.findProgram = findProgram;
