export { ForeignIdentity };
export type Environment = Record<string, string | undefined>;
/** The changes that make the identity in `process.env` useless on AWS, for one cluster. */
declare class ForeignIdentity {
    #private;
    /** @param {(env: Environment) => Promise<string>} printEnvironment Runs `keyrum env --json` for the cluster. */
    constructor(printEnvironment: (env: Environment) => Promise<string>);
    /**
     * Returns the variables to change. `undefined` unsets a variable.
     * @returns {Promise<Environment>}
     */
    changes(): Promise<Environment>;
}
