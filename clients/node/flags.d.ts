declare const _exports: {
    auditDirectory: typeof auditDirectory;
    devFlags: typeof devFlags;
    enforcesIam: typeof enforcesIam;
    extractRole: typeof extractRole;
    hasUpstream: typeof hasUpstream;
    startsWithUnseededKeys: typeof startsWithUnseededKeys;
    withOwnAuditDirectory: typeof withOwnAuditDirectory;
};
export = _exports;
/**
 * Returns the directory in `--audit` or KEYRUM_AUDIT.
 * @param {string[]} flags
 */
declare function auditDirectory(flags: string[]): string | undefined;
/**
 * Returns the flags with a unique subdirectory as the audit directory, because two clusters cannot share audit files.
 * @param {string[]} flags
 */
declare function withOwnAuditDirectory(flags: string[]): string[];
/**
 * Returns whether the cluster can start with keys that a reset does not recreate.
 * @param {string[]} flags
 */
declare function startsWithUnseededKeys(flags: string[]): boolean;
/**
 * Returns whether the cluster passes the requests of other AWS services to another emulator.
 * @param {string[]} flags
 */
declare function hasUpstream(flags: string[]): boolean;
/**
 * Returns the role in `--role` or KEYRUM_ROLE, which the package applies itself, and the other flags.
 * @param {string[]} flags
 */
declare function extractRole(flags: string[]): {
    role: string | undefined;
    sourceArn: string | undefined;
    others: string[];
};
/**
 * Returns the flags that configure the cluster of these options. `keyrum dev` reads the others from keyrum.toml.
 * @param {import('./index.js').Options} options
 */
declare function devFlags({ regions, nodes, seedFiles, seedParameters, enforceIam, flags }: import('./index.js').Options): string[];
/**
 * Returns whether the flags turn IAM enforcement on.
 * @param {string[]} flags
 */
declare function enforcesIam(flags: string[]): boolean;
