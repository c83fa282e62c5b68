// One key: what the API tells the chosen identity about it, and what can be done to it.

import { addAlias, addTag, addUser, deleteAlias, describe, menu, putPolicy, removeTag, revokeGrant, rotateByPeriod } from './actions.js';
import { date, fill, h } from './dom.js';
import { history } from './history.js';
import { USAGES, badge } from './keys.js';
import { deleteMaterial, importMaterial } from './material.js';
import { inWords, partition } from './policy.js';
import { Refusal, all, kms } from './server.js';

/** @import { Part } from './dom.js' */

/** @param {[string, Part | Part[]][]} pairs */
export const facts = (pairs) => h('dl', { class: 'facts' }, pairs.map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, ...[value].flat()))));

const MATERIALS = /** @type {Record<string, string>} */ ({ CURRENT: 'current', NON_CURRENT: 'decrypt only', PENDING_ROTATION: 'pending rotation' });

/** What has to happen before a member of a family is settled. */
const NEXT = /** @type {Record<string, string>} */ ({
  Creating: 'waiting for key material', Updating: 'the primary Region is changing',
  PendingReplicaDeletion: 'waiting for all replicas to be deleted',
});

/**
 * A multi-Region key in each of its Regions, as that Region's log has it.
 * @param {any} metadata
 * @param {string} account
 */
async function family({ KeyId: id, MultiRegionConfiguration: { PrimaryKey: primary, ReplicaKeys: replicas = [] } }, account) {
  const members = await Promise.all([primary, ...replicas].map(async ({ Region: region, Arn: KeyId }) => {
    const link = h('a', { href: `#/keys/${region}/${account}/${id}` }, region);
    try {
      const member = (await kms(region, 'DescribeKey', { KeyId })).KeyMetadata;
      const role = member.MultiRegionConfiguration?.MultiRegionKeyType === 'PRIMARY' ? 'primary' : 'replica';
      const next = NEXT[member.KeyState];
      return h('li', null, h('span', null, link, ` ${role}`, next ? h('span', { class: 'soft' }, `: ${next}`) : null), badge(member.KeyState));
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      return h('li', null, link, h('span', { class: 'trouble' }, error.message));
    }
  }));
  return h('ul', { class: 'rows' }, members);
}

const small = (/** @type {string} */ label, /** @type {string} */ about, /** @type {() => void} */ onclick) => (
  h('button', { type: 'button', class: 'quiet acts', 'aria-label': `${label} ${about}`.trim(), onclick }, label));

/**
 * One version of a key's material. Imported ones come and go one by one.
 * @param {import('./actions.js').Subject} subject
 * @param {any} one
 */
function material(subject, { KeyMaterialId: id, KeyMaterialState: state, ImportState: imported, ValidTo: until, RotationDate: at, RotationType: type }) {
  const short = id?.slice(0, 16) ?? '';
  const since = at ? `${date(at)}, ${type === 'ON_DEMAND' ? 'on demand' : 'automatic'}` : state === 'PENDING_ROTATION' ? '' : 'original';
  const button = imported === 'PENDING_IMPORT' ? small('Reimport', short, () => importMaterial(subject, id))
    : imported === 'IMPORTED' ? small('Delete', short, () => deleteMaterial(subject, id)) : null;
  return h('li', null,
    h('span', null, h('code', null, short), ` ${imported === 'PENDING_IMPORT' ? 'must be reimported' : MATERIALS[state] ?? ''}`, until ? h('small', null, `expires ${date(until)}`) : null),
    h('span', { class: 'soft' }, since, button));
}

/**
 * @param {string} title
 * @param {(place: HTMLElement) => Promise<Part | Part[]>} load
 * @param {Part} [button]
 */
function part(title, load, button) {
  const place = h('div');
  const card = h('section', { class: 'card', 'aria-label': title }, h('header', null, h('h2', null, title), button), place);
  (async () => {
    try {
      fill(place, ...[await load(place)].flat());
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(place, h('p', { class: 'trouble' }, error.message));
    }
  })();
  return card;
}

/** @param {string} text */
export function policyInWords(text) {
  /** @type {any[]} */
  let statements;
  try {
    statements = [JSON.parse(text).Statement].flat();
  } catch {
    statements = [];
  }
  return [
    h('ul', { class: 'statements' }, statements.map((statement) => {
      const { sid, allows, who, what, when } = inWords(statement);
      return h('li', { class: allows ? 'allows' : 'denies' }, sid ? h('b', null, sid) : null,
        h('p', null, allows ? 'Allows ' : 'Denies ', h('em', null, who), ': ', what, when ? h('span', { class: 'soft' }, ` if ${when}`) : null));
    })),
    h('details', null, h('summary', null, 'Policy JSON'), h('pre', null, text)),
  ];
}

/**
 * @param {HTMLElement} main
 * @param {{ regions: string[], account: () => Promise<string> }} frame
 * @param {string} region
 * @param {string} account
 * @param {string} id
 */
export async function keyView(main, frame, region, account, id) {
  const arn = `arn:${partition(region)}:kms:${region}:${account}:key/${id}`;
  const back = h('p', { class: 'back' }, h('a', { href: `#/keys/${region}` }, `Keys in ${region}`));
  const key = (await frame.account()) === account ? id : arn;
  const then = () => void keyView(main, frame, region, account, id);
  let metadata;
  try {
    metadata = (await kms(region, 'DescribeKey', { KeyId: key })).KeyMetadata;
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    fill(main, back, h('h1', { tabIndex: -1 }, id), h('p', { class: 'trouble' }, error.message),
      h('section', { class: 'card', 'aria-label': 'History' }, h('h2', null, 'History'), h('div', { id: 'history' })));
    await history(/** @type {HTMLElement} */ (main.querySelector('#history')), region, id);
    return;
  }
  const rotates = metadata.KeySpec === 'SYMMETRIC_DEFAULT' && !metadata.CustomKeyStoreId;
  const own = metadata.KeyManager === 'CUSTOMER';
  /** @type {import('./actions.js').Subject} */
  const subject = { region, key, metadata, rotation: undefined, regions: frame.regions, then };
  const title = h('h1', { tabIndex: -1 }, id);
  const rotate = h('button', { type: 'button', class: 'quiet acts', hidden: true, onclick: () => rotateByPeriod(subject) }, 'Change');
  let policy = '';

  fill(main, back,
    h('div', { class: 'title' }, title, badge(metadata.KeyState)),
    own ? h('div', { class: 'menu acts', role: 'group', 'aria-label': 'Actions' }, menu(subject)) : null,
    h('div', { class: 'parts' },
      h('section', { class: 'card', 'aria-label': 'General' },
        h('header', null, h('h2', null, 'General'), own ? small('Edit', 'the description', () => describe(subject)) : null),
        facts([
          ['Description', metadata.Description || '–'],
          ['ARN', h('code', null, metadata.Arn)],
          ['Spec and usage', `${metadata.KeySpec}, ${USAGES[metadata.KeyUsage] ?? metadata.KeyUsage}`],
          ['Origin', metadata.Origin],
          ...(/** @type {[string, Part][]} */ (metadata.CustomKeyStoreId ? [['Key store', h('a', { href: `#/stores/${region}` }, metadata.CustomKeyStoreId)]] : [])),
          ...(/** @type {[string, Part][]} */ (metadata.XksKeyConfiguration ? [['External key', metadata.XksKeyConfiguration.Id]] : [])),
          ...(/** @type {[string, Part][]} */ (metadata.ValidTo ? [['Material expires', date(metadata.ValidTo)]] : [])),
          ['Created', date(metadata.CreationDate)],
          ...(/** @type {[string, Part][]} */ (metadata.DeletionDate ? [['Deletion date', date(metadata.DeletionDate)]] : [])),
        ])),
      metadata.MultiRegionConfiguration ? part('Regions', () => family(metadata, account)) : null,
      part('Aliases', async () => {
        const found = await all(region, 'ListAliases', { KeyId: key }, 'Aliases');
        if (found[0]) fill(title, found[0].AliasName);
        return found.length ? h('ul', { class: 'rows' }, found.map(({ AliasName: name }) => (
          h('li', null, h('span', null, name), own ? small('Delete', name, () => deleteAlias(subject, name)) : null)))) : h('p', { class: 'soft' }, 'None');
      }, own ? small('Add', 'an alias', () => addAlias(subject)) : null),
      own ? part('Tags', async () => {
        const found = await all(region, 'ListResourceTags', { KeyId: key }, 'Tags');
        return found.length ? h('ul', { class: 'rows' }, found.map(({ TagKey: name, TagValue: value }) => (
          h('li', null, h('span', null, h('b', null, name), ` ${value}`), small('Remove', name, () => removeTag(subject, name)))))) : h('p', { class: 'soft' }, 'None');
      }, small('Add', 'a tag', () => addTag(subject))) : null,
      rotates ? part('Rotation', async () => {
        const status = await kms(region, 'GetKeyRotationStatus', { KeyId: key });
        subject.rotation = status;
        rotate.hidden = !own || metadata.Origin !== 'AWS_KMS';
        const materials = own ? await all(region, 'ListKeyRotations', { KeyId: key, IncludeKeyMaterial: 'ALL_KEY_MATERIAL' }, 'Rotations') : [];
        return [
          h('p', null, status.KeyRotationEnabled ? `Every ${status.RotationPeriodInDays} days, next on ${date(status.NextRotationDate)}` : 'Automatic rotation is disabled'),
          h('ul', { class: 'rows' }, materials.reverse().map((one) => material(subject, one))),
        ];
      }, rotate) : null,
      part('Policy', async () => {
        policy = (await kms(region, 'GetKeyPolicy', { KeyId: key })).Policy;
        return policyInWords(policy);
      }, own ? h('span', { class: 'deeds' }, small('Add a user', '', () => addUser(subject, policy)), small('Edit', 'the policy', () => putPolicy(subject, policy))) : null),
      part('Grants', async () => {
        const found = await all(region, 'ListGrants', { KeyId: key }, 'Grants');
        return found.length ? h('ul', { class: 'rows' }, found.map((grant) => h('li', null,
          h('span', null, h('b', null, grant.Name ?? grant.GrantId.slice(0, 12)), ` ${grant.GranteePrincipal ?? grant.GranteeServicePrincipal}: ${grant.Operations.join(', ')}`),
          small('Revoke', grant.Name ?? grant.GrantId, () => revokeGrant(subject, grant.GrantId))))) : h('p', { class: 'soft' }, 'None');
      })),
    h('section', { class: 'card', 'aria-label': 'History' }, h('h2', null, 'History'), h('div', { id: 'history' })));
  // What had the focus may have been replaced.
  if (document.activeElement === document.body) title.focus({ preventScroll: true });
  await history(/** @type {HTMLElement} */ (main.querySelector('#history')), region, id);
}
