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
 * The addresses of the cluster's endpoint and nodes.
 */
export type Facts = {
    endpoint: string;
    regions: Record<string, {
        nodes: Node[];
    }>;
};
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
     * Additional flags for `keyrum dev`, such as `['--seed', 'seed.yaml']`.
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
     * Affect only requests from this principal ARN, account or access key ID.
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
 * A Keyrum cluster in a child process. It stops when you call `stop`, or when this process exits or is killed.
 *
 * Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.
 */
export class Cluster {
    /**
     * Starts a cluster.
     * @param {Options} [options]
     * @returns {Promise<Cluster>}
     */
    static start(options?: Options): Promise<Cluster>;
    /** @param {Options} [options] */
    constructor(options?: Options);
    /**
     * Starts the cluster and waits until it accepts requests.
     * @returns {Promise<this>}
     */
    start(): Promise<this>;
    /** Stops the cluster and destroys its clients. The cluster's data is deleted unless `flags` includes `--data`. */
    stop(): Promise<void>;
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
    /**
     * Environment variables that point a child process's AWS clients and `keyrum` commands at this cluster.
     * @returns {Record<string, string>}
     */
    get environment(): Record<string, string>;
    /**
     * Creates an AWS SDK client, as in `cluster.client(KMSClient, { region: 'eu-west-1' })`. The client is destroyed
     * when the cluster stops.
     * @template {{ destroy(): void }} C
     * @template {object} S
     * @param {new (settings: S) => C} Client
     * @param {Partial<S>} [more] Additional client settings. `region` defaults to the cluster's first Region.
     * @returns {C}
     */
    client<C extends {
        destroy(): void;
    }, S extends object>(Client: new (settings: S) => C, more?: Partial<S>): C;
    /**
     * Runs a `keyrum` command against this cluster, such as `('fault', 'delay', '50ms', 'us-east-1')`.
     * @param {...string} args
     * @returns {Promise<string>} The command's standard output.
     */
    command(...args: string[]): Promise<string>;
    /**
     * Advances every Region's clock, and waits for the rotations and deletions that become due.
     * @param {string} by A duration, such as `8d`.
     */
    advance(by: string): Promise<void>;
    /**
     * Kills a node as if it had crashed. `restart` or `heal` brings it back with all acknowledged writes.
     * @param {string} node
     */
    kill(node: string): Promise<void>;
    /**
     * Restarts a node.
     * @param {string} node
     */
    restart(node: string): Promise<void>;
    /**
     * Pauses a node. Its connections stay open, but it stops responding.
     * @param {string} node
     */
    pause(node: string): Promise<void>;
    /**
     * Resumes a paused node.
     * @param {string} node
     */
    resume(node: string): Promise<void>;
    /**
     * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
     * @param {string} party
     * @param {string} [other]
     */
    cut(party: string, other?: string): Promise<void>;
    /**
     * Injects an error, a delay or a missing response into matching requests, until `heal` or `reset`. For example,
     * `answer('ThrottlingException', { operations: ['Decrypt'], times: 3 })` throttles the next three Decrypt requests.
     * @param {string} how An error name, a delay such as `slow=300ms`, or `silence` for no response.
     * @param {Calls} [calls]
     */
    answer(how: string, calls?: Calls): Promise<void>;
    /** Clears all injected faults, restarts killed nodes and resumes paused nodes. */
    heal(): Promise<void>;
    /** Restores the cluster's initial state: deletes all keys, clears all faults and starts all nodes. */
    reset(): Promise<void>;
    /**
     * Polls `condition` until it returns a truthy value, and returns that value.
     *
     * AWS client errors are retried, because requests can fail until a new leader is elected.
     * @template T
     * @param {() => T | Promise<T>} condition
     * @param {number} [within] The timeout in milliseconds (default: 10,000).
     * @returns {Promise<T>}
     */
    waitFor<T>(condition: () => T | Promise<T>, within?: number): Promise<T>;
    /** Returns the last 40 lines of the cluster's output. */
    output(): string;
    #private;
}
/**
 * One node's ID, addresses, data directory and process ID.
 * @typedef {{ id: number, api: string, peer: string, admin: string, data: string, pid: number }} Node
 */
/**
 * The addresses of the cluster's endpoint and nodes.
 * @typedef {{ endpoint: string, regions: Record<string, { nodes: Node[] }> }} Facts
 */
/**
 * @typedef {object} Options
 * @property {string[]} [regions] Region names (default: us-east-1, eu-west-1). Unsigned requests go to the first.
 * @property {number} [nodes] The number of nodes in each Region (default: 1). Use 3 to test failover.
 * @property {string[]} [flags] Additional flags for `keyrum dev`, such as `['--seed', 'seed.yaml']`.
 * @property {string} [program] The path of the `keyrum` binary (default: the result of `findProgram()`).
 * @property {number} [startLimit] The startup timeout in milliseconds (default: 60,000).
 */
/**
 * Selects the requests that `Cluster.answer` affects. By default, all requests are affected.
 * @typedef {object} Calls
 * @property {string[]} [operations] Affect only these operations, such as `['Decrypt']`.
 * @property {number} [times] Affect only this many matching requests.
 * @property {number} [share] Affect only this fraction of matching requests, such as 0.1.
 * @property {string} [key] Affect only requests for the key with this ID, ARN or alias.
 * @property {string} [caller] Affect only requests from this principal ARN, account or access key ID.
 * @property {string} [region] Affect only requests in this Region.
 * @property {boolean} [afterChange] Execute each request before injecting the fault, so that a write takes effect.
 */
/** Keyrum failed to start, or a Keyrum command failed. */
export class KeyrumError extends Error {
}
/**
 * Returns the path of the `keyrum` binary, trying `named`, KEYRUM_BIN, this package's copy and PATH in order.
 * @param {string} [named]
 * @returns {string}
 */
export function findProgram(named?: string): string;
