declare const _exports: {
    AWS_HOST: RegExp;
    DEAD_ENDPOINT: string;
    ENDPOINT_VARIABLES: string[];
    SERVICES: Map<string, string>;
    isAws: typeof isAws;
};
export = _exports;
/**
 * Returns whether a URL is an endpoint of AWS.
 * @param {string | undefined} url
 */
declare function isAws(url: string | undefined): boolean;
