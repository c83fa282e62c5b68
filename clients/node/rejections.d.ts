declare const _exports: {
    watchRejections: typeof watchRejections;
};
export = _exports;
/**
 * Watches the promises that tests wait for, until the returned function is called.
 * @param {string | undefined} runnerFile A further file that calls a test's function.
 * @param {(error: unknown, previous: unknown) => void} onRejection `previous` is the error of the wait from which the
 *   rejected promise was derived, as that of `expect(promise).rejects` is.
 */
declare function watchRejections(runnerFile: string | undefined, onRejection: (error: unknown, previous: unknown) => void): Function;
