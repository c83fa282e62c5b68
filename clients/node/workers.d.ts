declare const _exports: {
    STATE: string;
    interceptWorkers: typeof interceptWorkers;
};
export = _exports;
export type Entry = {
    /**
     * A path, the code itself or a `data:` URL.
     */
    filename: string;
    /**
     * Which of these it is.
     */
    doEval: false | 'classic' | 'data-url' | 'internal';
    /**
     * Present for a Web Worker.
     */
    webWorkerData?: {
        source?: string;
        type: string;
        url: string;
    };
};
/**
 * Patches Node.js for the rest of the thread's life.
 * @param {() => unknown} guardState Returns the value to share with a new worker, or undefined if it needs no guard.
 */
declare function interceptWorkers(guardState: () => unknown): void;
