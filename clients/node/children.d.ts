declare const _exports: {
    EXACT: string;
    interceptChildren: typeof interceptChildren;
};
export = _exports;
export type Environment = Record<string, string | undefined>;
/**
 * Replaces the variables of each new child process, until the returned function is called.
 * @param {(env: Environment) => Environment} childVariables
 */
declare function interceptChildren(childVariables: (env: Environment) => Environment): () => void;
