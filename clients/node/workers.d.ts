declare const _exports: {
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
    };
};
/**
 * Patches Node.js for the rest of the thread's life.
 * @param {() => boolean} isGuarded Returns whether a worker that starts now needs the prelude.
 */
declare function interceptWorkers(isGuarded: () => boolean): void;
