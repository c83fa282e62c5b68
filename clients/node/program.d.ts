declare const _exports: {
    findProgram: typeof findProgram;
    isProgram: typeof isProgram;
    packagedProgram: typeof packagedProgram;
};
export = _exports;
/**
 * Returns the path of the `keyrum` binary, trying `named`, KEYRUM_BIN, this package's copy and PATH in order.
 * @param {string} [named]
 * @returns {string}
 */
declare function findProgram(named?: string): string;
/**
 * Returns the path of the binary that was installed with this package, if any. The published manifest has an optional
 * dependency with the binary of each platform.
 * @returns {string | undefined}
 */
declare function packagedProgram(): string | undefined;
/** @param {string} file */
declare function isProgram(file: string): boolean;
