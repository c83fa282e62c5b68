declare const _exports: {
    interceptChildren: typeof interceptChildren;
    latestChild: {
        startedAt: number;
    };
};
export = _exports;
/**
 * Replaces the variables of each new child process, until the returned function is called.
 * @param {(pairs: string[]) => string[]} childVariables
 */
declare function interceptChildren(childVariables: (pairs: string[]) => string[]): () => void;
