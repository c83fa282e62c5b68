// Creates a replica key. A replica does not share its primary's policy, tags or aliases, so the dialog offers copies.

import { ALIAS, requireUnused, withPrefix } from './aliases.js';
import { kmsCommand } from './commands.js';
import { afterReading, openDialog, writeError } from './dialog.js';
import { diff } from './diff.js';
import { fill, h } from './dom.js';
import { readPolicy } from './policy-edit.js';
import { jsonError } from './policy.js';
import { partition, regionOptions, usableRegions } from './regions.js';
import { RequestError, ifAllowed, kms, listAll, requestError } from './server.js';
import { unavailable } from './store.js';
import { tagEditor } from './tags.js';
import { field } from './widgets.js';

/** @import { Subject } from './actions.js' */

/** Returns the Regions to which a multi-Region key can be replicated. @param {any} metadata */
export function freeRegions({ MultiRegionConfiguration: { PrimaryKey: primary, ReplicaKeys: replicas = [] } }) {
  return usableRegions().filter((region) => partition(region) === partition(primary.Region) && ![primary, ...replicas].some(({ Region }) => Region === region));
}

/** @param {Subject} subject */
export const replicate = (subject) => afterReading(async (signal) => {
  const { region, key, metadata } = subject;
  const [primaryPolicy, primaryTags = []] = await Promise.all([
    ifAllowed(readPolicy(subject, signal)), ifAllowed(listAll(region, 'ListResourceTags', { KeyId: key }, 'Tags', signal)),
  ]);
  let base = primaryPolicy;
  const target = h('select', { required: true }, regionOptions(freeRegions(metadata)));
  const alias = h('input', { pattern: ALIAS, maxLength: 250, spellcheck: false });
  const description = h('textarea', { rows: 1, maxLength: 8192, value: metadata.Description ?? '' });
  const policy = h('textarea', { rows: 8, class: 'code', spellcheck: false, value: base ?? '', oninput: () => policy.setCustomValidity(policy.value.trim() && jsonError(policy.value)) });
  const tags = tagEditor({ tags: primaryTags.map(({ TagKey, TagValue }) => [TagKey, TagValue]) }, () => update());
  const conflict = h('div', { class: 'conflict' });

  const calls = () => [{
    region, operation: 'ReplicateKey',
    input: {
      KeyId: key, ReplicaRegion: target.value, ...(description.value && { Description: description.value }),
      ...(policy.value.trim() && { Policy: policy.value }), ...(tags.value().length && { Tags: tags.value() }),
    },
  }, ...(alias.value ? [{ region: target.value, operation: 'CreateAlias', input: { AliasName: withPrefix(alias.value), TargetKeyId: metadata.KeyId } }] : [])];

  /** Stops if the policy that the dialog copied is no longer the primary's. */
  async function verifyPolicy() {
    if (base === undefined || !policy.value.trim()) return;
    const current = await readPolicy(subject);
    if (current === base) return;
    const isEdited = policy.value !== base;
    fill(conflict, diff('Changes to the primary’s policy', base, current));
    if (!isEdited) policy.value = current;
    base = current;
    throw new RequestError(`Nothing was created, because another client has changed the primary key’s policy. ${
      isEdited ? 'Your edited copy does not include these changes.' : 'The replica’s policy now includes these changes.'} Review them and submit again.`, 'Conflict');
  }

  const update = openDialog({
    title: 'Replicate to another Region', verb: 'Replicate', large: true,
    words: 'The replica shares the primary’s key ID and key material. Its policy, tags, aliases and description are its own, and later changes to the primary’s are not copied.',
    body: [
      h('div', { class: 'adding' }, field('Region', target), field('Alias', alias, 'Optional')), field('Description', description), tags.element,
      field('Key policy', policy, `${base === undefined ? 'You may not read the primary’s policy' : 'A copy of the primary’s policy'}. Leave empty for the default key policy`), conflict,
    ],
    command: () => kmsCommand(...calls()),
    run: async (canceled) => {
      const [replication, naming] = calls();
      const down = unavailable(target.value);
      if (down) throw down;
      if (naming) await requireUnused(naming.region, withPrefix(alias.value));
      await verifyPolicy();
      canceled.throwIfAborted();
      await kms(region, replication.operation, replication.input);
      try {
        if (naming) await kms(naming.region, naming.operation, naming.input);
      } catch (error) {
        return { message: `The replica was created, but creating its alias failed: ${writeError(requestError(error))}`, remaining: kmsCommand(naming) };
      }
      return 'Replication started';
    },
  });
});
