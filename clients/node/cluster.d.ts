export { Cluster };
export { fixtureInternals };
import { ClusterTests } from './cluster-tests.js';
import { Roles, sessionVariables } from './roles.js';
import type { ActiveFault, Call, Calls, Facts, FaultScope, Options, OutageMode, Scope, Step } from './index.js';
import type { FailoverOptions, Session, Workload } from './index.js';
/**
 * The internals of each cluster that its fixture drives.
 * @type {WeakMap<Cluster, {
 *   roles: Roles, tests: ClusterTests, forgetState: () => Promise<void>,
 *   printEnvironment: (env: NodeJS.ProcessEnv) => Promise<string>
 * }>}
 */
declare const fixtureInternals: WeakMap<Cluster, {
    roles: Roles;
    tests: ClusterTests;
    forgetState: () => Promise<void>;
    printEnvironment: (env: NodeJS.ProcessEnv) => Promise<string>;
}>;
/**
 * A Keyrum cluster in a child process. It stops when you call `stop`, or when this process exits or is killed. Ctrl-C
 * does not reach it, so clean-up code can still call it.
 *
 * Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.
 *
 * `answer`, `cut`, `outage`, `lag`, `hold` and `setup` are scopes. With a callback, a scope lasts until the callback
 * has finished, and returns the callback's result. Without a callback, it returns a handle for `await using` or
 * `clear()`. A fault whose handle is ignored lasts until `heal`, `reset` or `restore`. `kill` and `pause` take a
 * callback too.
 *
 * Under `keyrum lab explore`, this class attaches to the explorer's cluster instead of starting a process. It
 * fails to start if it requires IAM enforcement and that cluster has none.
 */
declare class Cluster {
    #private;
    /** @param {Options} [options] */
    constructor(options?: Options);
    /**
     * Starts a cluster.
     * @param {Options} [options]
     * @returns {Promise<Cluster>}
     */
    static start(options?: Options): Promise<Cluster>;
    /**
     * Starts the cluster and waits until it accepts requests.
     * @returns {Promise<this>}
     */
    start(): Promise<this>;
    /**
     * Stops the cluster and destroys its clients. The cluster's data is deleted unless `flags` includes `--data`.
     * Outside `useCluster`, it then prints the cluster's notices, or fails with them if the cluster is `strict`.
     */
    stop(): Promise<void>;
    /** Stops the cluster at the end of an `await using` block. */
    [Symbol.asyncDispose](): Promise<void>;
    /** Whether the cluster's process is running. */
    get isRunning(): boolean;
    /**
     * The addresses of the cluster's endpoint and nodes.
     * @returns {Facts}
     */
    get facts(): Facts;
    /** The endpoint URL, which serves all Regions. */
    get endpoint(): string;
    /** The names of the cluster's Regions. */
    get regions(): string[];
    /** The directory that receives the cluster's audit records, if the cluster was started with `--audit`. */
    get auditDirectory(): string | undefined;
    /**
     * Environment variables that point a child process's AWS clients and `keyrum` commands at this cluster.
     * @returns {Record<string, string>}
     */
    get environment(): Record<string, string>;
    /**
     * Runs as a role, for a callback or until the test that calls this method has ended. The role applies to all SDK
     * clients that call this cluster, and to new child processes, also after a reset. A client keeps only a session that
     * the code has given it, as with the `role` option of `client`.
     * @overload
     * @param {string | { role: string, sourceArn?: string } | null} role See `createSession`. With null, the clients
     *   have their own credentials again.
     * @returns {Promise<Scope>}
     */
    asRole(role: string | {
        role: string;
        sourceArn?: string;
    } | null): Promise<Scope>;
    /**
     * Runs a callback as a role.
     * @template T
     * @overload
     * @param {string | { role: string, sourceArn?: string } | null} role
     * @param {(scope: Scope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    asRole<T>(role: string | {
        role: string;
        sourceArn?: string;
    } | null, callback: (scope: Scope) => T | Promise<T>): Promise<T>;
    /**
     * Returns a session of a role, as the AWS service that the role trusts would get it.
     * @param {string} role A name, `role/NAME`, `ACCOUNT:role/NAME` or an ARN.
     * @param {string} [sourceArn] The function, task or instance that runs as the role, for a trust policy that tests it.
     * @returns {Promise<Session>}
     */
    createSession(role: string, sourceArn?: string): Promise<Session>;
    /**
     * Returns `environment` with a new session of a role, and with that role's URL. See `createSession`.
     * @param {string} role
     * @param {string} [sourceArn]
     * @returns {Promise<Record<string, string>>}
     */
    environmentOf(role: string, sourceArn?: string): Promise<Record<string, string>>;
    /**
     * Creates an AWS SDK client, as in `cluster.client(KMSClient, { region: 'eu-west-1' })`. The client is destroyed
     * when the cluster stops.
     * @template {{ destroy(): void }} C
     * @template {object} S
     * @param {new (settings: S) => C} Client
     * @param {Partial<S> | Workload} [more] Additional client settings, and the workload to call as. `region` defaults to
     *   the cluster's first Region.
     * @returns {C}
     */
    client<C extends {
        destroy(): void;
    }, S extends object>(Client: new (settings: S) => C, more?: Partial<S> | Workload): C;
    /**
     * Runs a `keyrum` command against this cluster, such as `('fault', 'delay', '50ms', 'us-east-1')`.
     * @param {...string} args
     * @returns {Promise<string>} The command's standard output.
     */
    command(...args: string[]): Promise<string>;
    /**
     * Advances every Region's clock, and waits for the rotations and deletions that become due.
     * Emits a process warning if the advance was too long to perform every rotation.
     * @param {string | number} by A duration such as `8d`, or a number of milliseconds.
     */
    advance(by: string | number): Promise<void>;
    /**
     * Kills a node, runs a callback, and then restarts the node.
     * @template T
     * @overload
     * @param {string} node
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    kill<T>(node: string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Kills a node as if it had crashed. `restart` or `heal` brings it back with all acknowledged writes.
     * @overload
     * @param {string} node
     * @returns {Promise<string>} The name of the killed node, such as `us-east-1/2` for `us-east-1/leader`.
     */
    kill(node: string): Promise<string>;
    /**
     * Restarts a node.
     * @param {string} node
     */
    restart(node: string): Promise<void>;
    /**
     * Pauses a node, runs a callback, and then resumes the node.
     * @template T
     * @overload
     * @param {string} node
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    pause<T>(node: string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Pauses a node. Its connections stay open, but it stops responding.
     * @overload
     * @param {string} node
     * @returns {Promise<void>}
     */
    pause(node: string): Promise<void>;
    /**
     * Resumes a paused node.
     * @param {string} node
     */
    resume(node: string): Promise<void>;
    /**
     * Injects any fault, given the words after `keyrum fault`, such as `delay 50ms us-east-1/follower`. The scope's end
     * clears the fault, or brings back a killed or paused node.
     * @template T
     * @overload
     * @param {string} words
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    fault<T>(words: string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Injects any fault, given the words after `keyrum fault`, such as `delay 50ms us-east-1/follower`. The scope's end
     * clears the fault, or brings back a killed or paused node.
     * @overload
     * @param {string} words
     * @returns {Promise<FaultScope>}
     */
    fault(words: string): Promise<FaultScope>;
    /**
     * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
     * @template T
     * @overload
     * @param {string} party
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    cut<T>(party: string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
     * @template T
     * @overload
     * @param {string} party
     * @param {string | undefined} other
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    cut<T>(party: string, other: string | undefined, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
     * @overload
     * @param {string} party
     * @param {string} [other]
     * @returns {Promise<FaultScope>}
     */
    cut(party: string, other?: string): Promise<FaultScope>;
    /**
     * Injects an error, a delay or a broken response into matching requests.
     * @template T
     * @overload
     * @param {string} how
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    answer<T>(how: string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Injects an error, a delay or a broken response into matching requests.
     * @template T
     * @overload
     * @param {string} how
     * @param {Calls | string} calls
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    answer<T>(how: string, calls: Calls | string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Injects an error, a delay or a broken response into matching requests.
     * @template T
     * @overload
     * @param {string} how
     * @param {string} operation
     * @param {Calls | string} calls
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    answer<T>(how: string, operation: string, calls: Calls | string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Injects an error, a delay or a broken response into matching requests.
     * @template T
     * @overload
     * @param {string} how
     * @param {string} operation
     * @param {string} otherOperation
     * @param {Calls | string} calls
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    answer<T>(how: string, operation: string, otherOperation: string, calls: Calls | string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Injects an error, a delay or a broken response into matching requests. For example,
     * `answer('ThrottlingException', { operations: ['Decrypt'], times: 3 })` throttles the next three Decrypt requests.
     * The operations can also be separate arguments, as in `answer('ThrottlingException', 'Decrypt', { times: 3 })`.
     * @overload
     * @param {string} how An error name, a delay such as `slow=300ms`, `silence` for no response, `reset` for a
     *   connection reset, or `truncate` for half of the response body.
     * @param {Calls | string} [calls]
     * @param {...(Calls | string)[]} more
     * @returns {Promise<FaultScope>}
     */
    answer(how: string, calls?: Calls | string, ...more: (Calls | string)[]): Promise<FaultScope>;
    /**
     * Takes a Region down, for clients and for the other Regions. The default mode is `unavailable`.
     * With `kmsOnly`, only KMS fails. `allServices: false` spares the requests that `--forward` passes to another
     * emulator.
     * @overload
     * @param {string} region
     * @param {OutageMode | { mode?: OutageMode, kmsOnly?: boolean, allServices?: boolean }} [mode]
     * @returns {Promise<FaultScope>}
     */
    outage(region: string, mode?: OutageMode | {
        mode?: OutageMode;
        kmsOnly?: boolean;
        allServices?: boolean;
    }): Promise<FaultScope>;
    /**
     * Takes a Region down, for clients and for the other Regions. The default mode is `unavailable`.
     * @template T
     * @overload
     * @param {string} region
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    outage<T>(region: string, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Takes a Region down, for clients and for the other Regions. The default mode is `unavailable`.
     * @template T
     * @overload
     * @param {string} region
     * @param {OutageMode | { mode?: OutageMode, kmsOnly?: boolean, allServices?: boolean } | undefined} mode
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    outage<T>(region: string, mode: OutageMode | {
        mode?: OutageMode;
        kmsOnly?: boolean;
        allServices?: boolean;
    } | undefined, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Hides new writes from reads in one Region, or by default in all Regions.
     * @overload
     * @param {string | { region?: string }} [region]
     * @returns {Promise<FaultScope>}
     */
    lag(region?: string | {
        region?: string;
    }): Promise<FaultScope>;
    /**
     * Hides new writes from reads in one Region, or by default in all Regions.
     * @template T
     * @overload
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    lag<T>(callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Hides new writes from reads in one Region, or by default in all Regions.
     * @template T
     * @overload
     * @param {string | { region?: string } | undefined} region
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    lag<T>(region: string | {
        region?: string;
    } | undefined, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Holds the messages between Regions, for one key ID or all keys, so that states such as `Creating` do not finish.
     * @overload
     * @param {string | { key?: string }} [key]
     * @returns {Promise<FaultScope>}
     */
    hold(key?: string | {
        key?: string;
    }): Promise<FaultScope>;
    /**
     * Holds the messages between Regions, for one key ID or all keys, so that states such as `Creating` do not finish.
     * @template T
     * @overload
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    hold<T>(callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Holds the messages between Regions, for one key ID or all keys, so that states such as `Creating` do not finish.
     * @template T
     * @overload
     * @param {string | { key?: string } | undefined} key
     * @param {(scope: FaultScope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    hold<T>(key: string | {
        key?: string;
    } | undefined, callback: (scope: FaultScope) => T | Promise<T>): Promise<T>;
    /**
     * Marks all KMS calls as set-up calls, into which `keyrum lab explore` injects no faults. Outside the explorer, the
     * scope has no effect.
     * @overload
     * @returns {Promise<Scope>}
     */
    setup(): Promise<Scope>;
    /**
     * Marks all KMS calls as set-up calls, into which `keyrum lab explore` injects no faults. Outside the explorer, the
     * scope has no effect.
     * @template T
     * @overload
     * @param {(scope: Scope) => T | Promise<T>} callback
     * @returns {Promise<T>}
     */
    setup<T>(callback: (scope: Scope) => T | Promise<T>): Promise<T>;
    /**
     * States a condition that must hold even when KMS fails. It runs after the current test of `useCluster`, whatever the
     * outcome, and fails by throwing or by returning a falsy value other than `undefined`. Under `keyrum lab explore`,
     * KMS is healthy again by then, and a failure is a finding.
     * @param {() => unknown} condition
     */
    invariant(condition: () => unknown): void;
    /**
     * Runs a callback that may fail while KMS is failing, such as an assertion that a response is a success. Its error
     * still fails the test. Under a lasting fault, `keyrum lab explore` counts that failure as safe.
     * @template T
     * @param {() => T} callback
     * @returns {T}
     */
    mayFail<T>(callback: () => T): T;
    /**
     * Delivers one of the messages between Regions that `hold` has delayed. Fails without an active hold.
     * @returns {Promise<Step>}
     */
    step(): Promise<Step>;
    /**
     * Returns the ARN of a template's key, alias, role, user or managed policy.
     * @param {string} logicalId `Key` or `STACK.Key`.
     * @param {string} [region] The Region to prefer if keys or aliases of several Regions have the logical ID.
     * @returns {Promise<string>}
     */
    arn(logicalId: string, region?: string): Promise<string>;
    /** Waits until all writes have propagated to every node. Fails under a lag, an outage or a hold of all keys. */
    settle(): Promise<void>;
    /**
     * Asserts that every use of a key survives the loss of a Region, as `keyrum failover check` does. Rejects with an
     * `AssertionError` if a use breaks or is unchecked, and with a `KeyrumError` if a name matches nothing.
     * @param {FailoverOptions} [options]
     */
    assertFailover(options?: FailoverOptions): Promise<void>;
    /**
     * Returns the KMS calls since the last reset or restore, oldest first. Fails if the list would be incomplete,
     * or for an unknown operation or an invalid Region. Emits a process warning for a Region that has not started.
     * @param {string | { operation?: string, region?: string }} [operation] Return only calls of this operation, such
     *   as `Decrypt`.
     * @param {string} [region] Return only calls in this Region.
     * @returns {Promise<Call[]>}
     */
    calls(operation?: string | {
        operation?: string;
        region?: string;
    }, region?: string): Promise<Call[]>;
    /**
     * Returns the active faults, with one entry for each place where a fault is active. Killed and paused nodes are not
     * included.
     * @returns {Promise<ActiveFault[]>}
     */
    faults(): Promise<ActiveFault[]>;
    /**
     * Saves the cluster's state. The snapshot survives `reset`, and lasts until `discard` or until the cluster stops.
     * @returns {Promise<string>} An opaque handle for `restore` and `discard`.
     */
    snapshot(): Promise<string>;
    /**
     * Returns the cluster to a snapshot, and clears all faults and recorded calls. A snapshot can be restored repeatedly.
     * @param {string} snapshot
     */
    restore(snapshot: string): Promise<void>;
    /**
     * Deletes a snapshot.
     * @param {string} snapshot
     */
    discard(snapshot: string): Promise<void>;
    /** Clears all injected faults, restarts killed nodes and resumes paused nodes. */
    heal(): Promise<void>;
    /** Restores the cluster's initial state: deletes all keys and calls, clears all faults and starts all nodes. */
    reset(): Promise<void>;
    /**
     * Polls `condition` until it returns a truthy value, and returns that value.
     *
     * AWS client errors are retried, because requests can fail until a new leader is elected.
     * @template T
     * @template [Wanted=T] The type that the caller assigns the result to, which need not allow null or undefined.
     * @param {() => T | Promise<T>} condition
     * @param {number} [within] The timeout in milliseconds (default: 10,000).
     * @returns {Promise<[NonNullable<T>] extends [Wanted] ? Wanted : T>}
     */
    waitFor<T, Wanted = T>(condition: () => T | Promise<T>, within?: number): Promise<[NonNullable<T>] extends [Wanted] ? Wanted : T>;
    /** Returns the last 40 lines of the cluster's output. Under `keyrum lab explore`, the output is empty. */
    output(): string;
    /**
     * Returns the text that `useCluster` prints after a failed test: the cause, the recent KMS calls, the faults, and the
     * end of the cluster's output.
     * @param {unknown} [error] The error to explain.
     * @returns {Promise<string>}
     */
    report(error?: unknown): Promise<string>;
}
