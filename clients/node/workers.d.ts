declare const _exports: {
    SHARED: string;
    interceptWorkers: typeof interceptWorkers;
    sharedByte: typeof sharedByte;
};
export = _exports;
export type Shared = {
    /**
     * Whether the test file is guarded.
     */
    isOn: Uint8Array;
    /**
     * Whether the worker has loaded the prelude, or need not have when it comes online.
     */
    mayRun: Uint8Array;
};
declare const sharedByte: () => Uint8Array<SharedArrayBuffer>;
/**
 * Patches Node.js for the rest of the thread's life.
 * @param {() => Uint8Array | undefined} guardSwitch Returns the byte `isOn`, unless the test file has no guard. A
 *   worker that starts while it is off needs the prelude too, because it may outlast the block that turned it off.
 */
declare function interceptWorkers(guardSwitch: () => Uint8Array | undefined): void;
