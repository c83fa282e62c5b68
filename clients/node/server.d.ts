export { DevServer };
export { ExplorerServer };
export { POLL_INTERVAL };
export { START_LIMIT };
/** The polling interval, in milliseconds. */
declare const POLL_INTERVAL = 5;
/** The default startup timeout, in milliseconds. */
declare const START_LIMIT = 60000;
/** A `keyrum dev` child process. It stops when this process exits or is killed. */
declare class DevServer {
    #private;
    /**
     * Starts the process, and returns the contents of its ready file.
     * @param {import('./index.js').Options} options
     * @returns {Promise<import('./index.js').Facts>}
     */
    start(options: import('./index.js').Options): Promise<import('./index.js').Facts>;
    /** Stops the process, and waits until it has exited. */
    stop(): Promise<void>;
    /** Whether the process is running. */
    get isRunning(): boolean;
    /** Returns the last lines of the process's output. */
    output(): string;
}
/** The cluster of `keyrum lab explore`. The explorer owns the process and its output. */
declare class ExplorerServer {
    #private;
    isRunning: boolean;
    /** @param {string} readyFile */
    constructor(readyFile: string);
    /**
     * Returns the contents of the explorer's ready file.
     * @param {import('./index.js').Options} options
     */
    start(options: import('./index.js').Options): Promise<import("./index.js").Facts>;
    stop(): Promise<void>;
    output(): string;
}
