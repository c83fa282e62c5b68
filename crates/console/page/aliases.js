// Looks up aliases before a write that depends on them.

import { RequestError, ifAllowed, kms, listAll, requestError } from './server.js';

/** The pattern of an alias in a form, where the prefix `alias/` is optional. */
export const ALIAS = '(?!(alias/)?aws/|alias/$)[a-zA-Z0-9\\/_\\-]+';

/** @param {string} name */
export const withPrefix = (name) => (name.startsWith('alias/') ? name : `alias/${name}`);

/**
 * Returns the ID of the key that an alias of the identity's account refers to, or `undefined` if it does not exist.
 * @param {string} region
 * @param {string} alias
 * @returns {Promise<string | undefined>}
 */
export async function aliasTarget(region, alias) {
  try {
    return (await kms(region, 'DescribeKey', { KeyId: alias })).KeyMetadata.KeyId;
  } catch (thrown) {
    const error = requestError(thrown);
    if (error.code === 'NotFoundException') return undefined;
    if (error.code !== 'AccessDeniedException') throw error;
  }
  return (await listAll(region, 'ListAliases', {}, 'Aliases')).find(({ AliasName }) => AliasName === alias)?.TargetKeyId;
}

/**
 * Throws if an alias exists, so that no key is created that would be left without its alias.
 * @param {string} region
 * @param {string} alias
 */
export async function requireUnused(region, alias) {
  // An identity that may not look up aliases may still create keys.
  const target = await ifAllowed(aliasTarget(region, alias));
  if (target) throw new RequestError(`${alias} already exists in ${region}, and refers to the key ${target}. Nothing was created. Choose another alias.`, 'AliasExists');
}
