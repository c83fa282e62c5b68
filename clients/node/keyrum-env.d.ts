declare const _exports: {
    SELECTORS: string[];
    askEnvironment: typeof askEnvironment;
    profileOf: typeof profileOf;
    proxyVariables: typeof proxyVariables;
    useProgram: typeof useProgram;
};
export = _exports;
export type Environment = Record<string, string | undefined>;
export type Answer = Record<'endpoints' | 'settings' | 'proxy' | 'region', Record<string, string>> & {
    credentials: Record<string, string | null>;
    current: Record<string, {
        kind: 'aws' | 'keyrum' | 'other';
    }>;
    files: string[];
    configured_endpoints: string[];
    selects_identity: boolean;
    profile: Partial<Record<'region' | 'role_arn' | 'credential_source', string | null>>;
};
/** @param {string | undefined} named A cluster's `program` option, which may be the only way to the binary. */
declare function useProgram(named: string | undefined): void;
/**
 * Returns the variables that point an environment's clients at a URL.
 * @param {Environment} env
 * @param {string} url
 * @param {{ region?: string, own?: string[] }} [options] The default Region, and this process's other clusters.
 * @returns {Answer}
 */
declare function askEnvironment(env: Environment, url: string, { region, own }?: {
    region?: string;
    own?: string[];
}): Answer;
/**
 * Returns the facts about an environment's profile. `selectsIdentity` ignores the access key variables, and
 * `hasEndpoint` is true if the profile has endpoints that AWS_ENDPOINT_URL would override.
 * @param {Environment} env
 */
declare function profileOf(env: Environment): {
    region: string | undefined;
    selectsIdentity: boolean;
    hasEndpoint: boolean;
    credential_source?: string | null | undefined;
    role_arn?: string | null | undefined;
};
/**
 * Returns the variables that keep an environment's proxy from the requests to a URL.
 * @param {Environment} env
 * @param {string} url
 */
declare function proxyVariables(env: Environment, url: string): Record<string, string>;
