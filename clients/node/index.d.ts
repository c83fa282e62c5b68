export { Cluster };
export { KeyrumError };
export { findProgram };
import { Cluster } from './cluster.js';
import { KeyrumError } from './errors.js';
import { findProgram } from './program.js';
/**
 * One node's ID, addresses, data directory and process ID.
 */
export type Node = {
    id: number;
    api: string;
    peer: string;
    admin: string;
    data: string;
    pid: number;
};
/**
 * A CloudFormation stack, with its resources by logical ID.
 */
export type Stack = {
    name: string;
    region: string;
    account: string;
    outputs: Record<string, string>;
    resources: Record<string, {
        type: string;
        id: string;
        arn: string;
    }>;
};
/**
 * The addresses of the cluster's endpoint and nodes, and its stacks and project file if it has any.
 */
export type Facts = {
    endpoint: string;
    regions: Record<string, {
        nodes: Node[];
    }>;
    stacks?: Stack[] | undefined;
    project?: string | undefined;
};
/**
 * The nearest keyrum.toml describes the deployment. An option overrides the setting of its name.
 */
export type Options = {
    /**
     * Region names (default: us-east-1, eu-west-1). Unsigned requests go to the first.
     */
    regions?: string[] | undefined;
    /**
     * The number of nodes in each Region (default: 1). Use 3 to test failover.
     */
    nodes?: number | undefined;
    /**
     * Seed files, templates or cdk.out directories, whose keys and roles exist at the
     * start and after each reset. To choose a stack name or Region, write `STACK@REGION=FILE`.
     */
    seedFiles?: string[] | undefined;
    /**
     * The parameters of the templates.
     */
    seedParameters?: Record<string, string> | undefined;
    /**
     * Reject unknown roles, principals and access keys, instead of treating them as the
     * root user.
     */
    enforceIam?: boolean | undefined;
    /**
     * Additional flags for `keyrum dev`, such as `['--audit', 'audit']`. `--role` has
     * the effect of `Cluster.asRole`.
     */
    flags?: string[] | undefined;
    /**
     * The path of the `keyrum` binary (default: the result of `findProgram()`).
     */
    program?: string | undefined;
    /**
     * The startup timeout in milliseconds (default: 60,000).
     */
    startLimit?: number | undefined;
    /**
     * Fail for a notice, such as that of a fault that affected nothing, instead of printing
     * it (default: KEYRUM_STRICT, or true).
     */
    strict?: boolean | undefined;
};
/**
 * Makes a client call as a deployed workload would.
 */
export type Workload = {
    /**
     * Call as a session of this role. See `Cluster.createSession`.
     */
    role?: string | undefined;
    /**
     * Call through this AWS service, such as `s3`.
     */
    viaService?: string | undefined;
    /**
     * Call as this AWS service, such as `sns.amazonaws.com`.
     */
    servicePrincipal?: string | undefined;
    /**
     * The resource for which that service makes the call.
     */
    sourceArn?: string | undefined;
};
/**
 * The credentials of a role session, as the AWS SDK's `credentials` option takes them.
 */
export type Session = {
    accessKeyId: string;
    secretAccessKey: string;
    sessionToken: string;
    expiration: Date;
};
/**
 * Selects the requests that `Cluster.answer` affects. By default, all requests are affected.
 */
export type Calls = {
    /**
     * Affect only these operations, such as `['Decrypt']`.
     */
    operations?: string[] | undefined;
    /**
     * Affect only this many matching requests.
     */
    times?: number | undefined;
    /**
     * Affect only this fraction of matching requests, such as 0.1.
     */
    share?: number | undefined;
    /**
     * Affect only requests for the key with this ID, ARN or alias.
     */
    key?: string | undefined;
    /**
     * Affect only requests from this principal (a name or an ARN), account or access key ID.
     */
    caller?: string | undefined;
    /**
     * Affect only requests in this Region.
     */
    region?: string | undefined;
    /**
     * Execute each request before injecting the fault, so that a write takes effect.
     */
    afterChange?: boolean | undefined;
};
/**
 * Selects what `Cluster.assertFailover` checks.
 */
export type FailoverOptions = {
    /**
     * The Region to lose (default: each in turn).
     */
    lose?: string | undefined;
    /**
     * The Region that must take over (default: any other).
     */
    to?: string | undefined;
    /**
     * Check only these keys. Each is an ID, an ARN or an alias, and may contain `*`.
     */
    keys?: string[] | undefined;
    /**
     * Check only these principals.
     */
    principals?: string[] | undefined;
    /**
     * Check only these operations, such as `['Decrypt']`.
     */
    operations?: string[] | undefined;
    /**
     * These keys may break, such as keys that are regional on purpose.
     */
    acceptKeys?: string[] | undefined;
    /**
     * These aliases may differ between Regions. Their keys are still checked.
     */
    acceptAliases?: string[] | undefined;
    /**
     * These principals may break.
     */
    acceptPrincipals?: string[] | undefined;
    /**
     * These parts of the deployment may stay unknown, such as a custom resource.
     */
    acceptGaps?: string[] | undefined;
    /**
     * Maps a role to the role that takes over its work.
     */
    standby?: Record<string, string> | undefined;
};
/**
 * The options of `useCluster`. With `environment: false`, the fixture leaves `process.env` unchanged.
 *
 * `reset` selects the state in which each test starts: `initial` (the default), `snapshot` for the state after the
 * `beforeAll` hooks, or `never` for the state that the other tests left. Concurrent tests require `never`.
 */
export type FixtureOptions = Options & {
    environment?: boolean | undefined;
    reset?: 'initial' | 'snapshot' | 'never' | undefined;
};
/**
 * How a Region fails in an outage: with HTTP status 503, with a connection reset, or with no response.
 */
export type OutageMode = 'unavailable' | '503' | 'refused' | 'hanging';
/**
 * A handle that ends its scope when you call `clear`, or at the end of an `await using` block.
 */
export type Scope = AsyncDisposable & {
    clear(): Promise<void>;
};
/**
 * The scope of one injected fault. `number` identifies the fault in `Cluster.calls` and `Cluster.faults`.
 */
export type FaultScope = Scope & {
    number: number;
};
/**
 * A recorded KMS request. It contains no secrets.
 */
export type Call = {
    /**
     * The request's sequence number.
     */
    number: number;
    /**
     * The request ID in the response.
     */
    requestId: string;
    operation: string;
    region: string;
    /**
     * The key ID, ARN or alias, as the request names it.
     */
    key: string | null;
    encryptionContext: Record<string, string> | null;
    /**
     * The caller's access key ID.
     */
    accessKey: string | null;
    /**
     * The HTTP status code. Null while in flight, or if no response was sent.
     */
    status: number | null;
    /**
     * The error name, such as `NotFoundException`.
     */
    error: string | null;
    /**
     * The error's message.
     */
    message?: string | null | undefined;
    /**
     * Whether the client never gave up on a response that a fault withheld.
     */
    clientKeptWaiting?: boolean | undefined;
    /**
     * Whether the client closed its connection before the response.
     */
    clientGaveUp?: boolean | undefined;
    /**
     * Whether the call has failed, and the same request has succeeded later.
     */
    succeededLater?: boolean | undefined;
    /**
     * The `MessageType` of Sign or Verify.
     */
    messageType?: string | undefined;
    /**
     * Whether the request asks for a further page of a list.
     */
    hasMarker?: boolean | undefined;
    /**
     * Whether the response is a page of a list, and not the last one.
     */
    truncated?: boolean | undefined;
    /**
     * The number of the injected fault that affected the request.
     */
    fault: number | null;
    /**
     * The ARN of the caller's role if that role does not exist, in which case the
     * call had the rights of the root user. Null without a `decision`.
     */
    undeclaredRole: string | null;
    /**
     * Null if no node has authenticated the call and responded.
     */
    decision: Decision | null;
};
/**
 * What the node used for a call.
 */
export type Decision = {
    /**
     * The caller's ARN, or a service principal.
     */
    principal: string;
    /**
     * The account in which key IDs and aliases were looked up.
     */
    account: string;
    undeclaredRole: string | null;
    viaService: string | null;
    sourceArn: string | null;
    /**
     * The key behind the request's ID, alias or ciphertext.
     */
    keyArn: string | null;
    /**
     * The destination key of ReEncrypt.
     */
    destinationKeyArn: string | null;
    readMode: string | null;
    /**
     * Present if a session policy has limited the caller.
     */
    hasSessionPolicy?: boolean | undefined;
    /**
     * The key that was Creating or Updating, if the call failed
     * because of that, or described the key.
     */
    transientKey?: {
        id: string;
        state: string;
    };
    /**
     * Under `--require-waits`, the position, from 1, of the material that the call
     * encrypted with or began to rotate away.
     */
    materialVersion?: number | undefined;
    /**
     * Whether the call saw the old state of a lag.
     */
    lag: boolean;
    /**
     * Present if the URL of a selected role has replaced the root user.
     */
    roleFromUrl?: boolean | undefined;
    denial: Denial | null;
    /**
     * The decision as lines of text.
     */
    summary: string[];
};
/**
 * Why a call was denied. Only `reason` is set if the node evaluated no policy.
 */
export type Denial = {
    action: string | null;
    resource: string | null;
    reason: string;
    /**
     * The policy that has the explicit Deny, or the kind of policy that lacks an Allow.
     */
    policy: string | null;
    /**
     * The position of the explicit Deny in that policy, from 1.
     */
    statement: number | null;
    sid: string | null;
    advice: string[];
};
/**
 * An active fault on one node, endpoint or mock key store.
 */
export type ActiveFault = {
    /**
     * The fault's number, which all entries of one fault share.
     */
    number: number;
    /**
     * The kind of fault, such as `outage`.
     */
    fault: string;
    /**
     * Where the fault is active.
     */
    holder: string;
    description: string;
    /**
     * A summary of the fault's effects so far.
     */
    effects: string;
    /**
     * How many requests, connections, bytes or disk operations the fault has affected.
     */
    effectCount: number;
};
/**
 * The result of `Cluster.step`.
 */
export type Step = {
    /**
     * The delivered message,
     * or null if none was waiting.
     */
    delivered: {
        from: string;
        to: string;
        message: string;
        key: string | null;
    } | null;
    /**
     * The number of messages that are still waiting.
     */
    waiting: number;
};
