declare const _exports: {
    noProxyVariables: typeof noProxyVariables;
};
export = _exports;
/**
 * Returns both spellings of NO_PROXY, each extended by the host of `endpoint`, if the environment names a proxy.
 * @param {string} endpoint
 * @param {Record<string, string | undefined>} env
 * @returns {Record<string, string>}
 */
declare function noProxyVariables(endpoint: string, env: Record<string, string | undefined>): Record<string, string>;
