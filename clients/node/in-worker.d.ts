declare const _exports: {
    runMain: typeof runMain;
    runScript: typeof runScript;
};
export = _exports;
/**
 * Runs the worker's own file as its main module, without the traces of the evaluated code that calls this function.
 * @param {string} file
 */
declare function runMain(file: string): void;
/**
 * @param {string} source
 * @param {string} filename
 */
declare function runScript(source: string, filename: string): void;
