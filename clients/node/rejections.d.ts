declare const _exports: {
    watchRejections: typeof watchRejections;
};
export = _exports;
/**
 * Watches the promises that tests wait for, until the returned function is called.
 * @param {string | undefined} runnerFile A further file that calls a test's function.
 * @param {() => (error: unknown) => void} onWait Runs when a wait begins, and returns the listener for its rejection.
 */
declare function watchRejections(runnerFile: string | undefined, onWait: () => (error: unknown) => void): Function;
