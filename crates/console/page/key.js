// A key's page: what the KMS API returns to the chosen identity about the key, and the actions on it.

import { addAlias, addTag, deleteAlias, editDescription, editRotation, menu, removeTag } from './actions.js';
import { kmsCommand } from './commands.js';
import { denialLink } from './denials.js';
import { perform } from './dialog.js';
import { fill, h, redraw, setText } from './dom.js';
import { encryptWithoutMetadata } from './encrypt.js';
import { count, date } from './format.js';
import { addGrant, revokeGrant } from './grants.js';
import { keyHistory, newestEntry } from './history.js';
import { grantInWords, listedKey, rotationInWords, tagInWords } from './key-details.js';
import { deleteMaterial, importMaterial } from './material.js';
import { addUser, editPolicy, readPolicy } from './policy-edit.js';
import { policyInWords } from './policy.js';
import { protocolCard } from './protocol.js';
import { partition } from './regions.js';
import { address, keyAddress } from './route.js';
import { kms, listAll } from './server.js';
import { watch } from './store.js';
import { KINDS } from './store-form.js';
import { USAGES, badge, card, copyButton, copyable, facts, live, queryError, rows, smallAction } from './widgets.js';

/** @import { Subject } from './actions.js' */
/** @import { Part } from './dom.js' */
/** @import { Route } from './route.js' */
/** @import { Query } from './store.js' */

const MATERIALS = /** @type {Record<string, string>} */ ({
  CURRENT: 'current', NON_CURRENT: 'decrypt only', PENDING_ROTATION: 'pending rotation', PENDING_MULTI_REGION_IMPORT_AND_ROTATION: 'pending import in other Regions',
});

/** What a member of a family waits for in each transient state. */
const AWAITED = /** @type {Record<string, string>} */ ({
  Creating: 'waiting for key material', Updating: 'the primary Region is changing', PendingReplicaDeletion: 'waiting for all replicas to be deleted',
});

/**
 * Returns the query of a key's metadata.
 * @param {string} region
 * @param {string} KeyId
 * @returns {Query<any>}
 */
const metadataQuery = (region, KeyId) => ({
  regions: [region], needsQuorum: true, load: async (signal) => (await kms(region, 'DescribeKey', { KeyId }, signal)).KeyMetadata,
});

/** @param {any} metadata */
const generalFacts = (metadata) => facts([
  ['Description', metadata.Description || '–'],
  ['Key ID', copyable('the key ID', metadata.KeyId)],
  ['ARN', copyable('the ARN', metadata.Arn)],
  ['Account', metadata.AWSAccountId],
  ['Spec and usage', `${metadata.KeySpec}, ${USAGES[metadata.KeyUsage] ?? metadata.KeyUsage}`],
  ['Origin', metadata.Origin],
  ['Material expires', metadata.ValidTo && date(metadata.ValidTo)],
  ['Created', date(metadata.CreationDate)],
  ['Deletion date', metadata.DeletionDate && date(metadata.DeletionDate)],
]);

/**
 * Returns a row for each member of a multi-Region key. Each has its own query, so that one Region cannot delay the others.
 * @param {any} metadata
 * @param {AbortSignal} signal
 */
function members({ KeyId: id, AWSAccountId: account, MultiRegionConfiguration: { PrimaryKey: primary, ReplicaKeys: replicas = [] } }, signal) {
  return rows([primary, ...replicas].sort((one, other) => one.Region.localeCompare(other.Region)), ({ Region: region, Arn }) => {
    const [role, state] = [h('span'), h('span')];
    watch(metadataQuery(region, Arn), ({ value: member, error }) => {
      if (error) return void [fill(role), fill(state, h('span', { class: 'trouble' }, error.message, denialLink(error)))];
      const awaited = AWAITED[member.KeyState];
      fill(role, ` ${member.MultiRegionConfiguration?.MultiRegionKeyType.toLowerCase()}`, awaited && h('span', { class: 'soft' }, `: ${awaited}`));
      fill(state, badge(member.KeyState));
    }, signal);
    return [h('span', null, h('a', { href: keyAddress(region, account, id) }, region), role), state];
  });
}

/**
 * @param {Subject} subject
 * @param {AbortSignal} signal
 */
function storeCard({ region, metadata: { CustomKeyStoreId, Origin, CloudHsmClusterId, XksKeyConfiguration } }, signal) {
  const load = async (/** @type {AbortSignal} */ abort) => (await kms(region, 'DescribeCustomKeyStores', { CustomKeyStoreId }, abort)).CustomKeyStores[0];
  return card('Custom key store', [
    live({ regions: [region], needsQuorum: true, load }, (store) => facts([
      ['Name', h('a', { href: address(['stores', region]) }, store.CustomKeyStoreName)],
      ['Connection', [badge(store.ConnectionState), store.ConnectionState !== 'CONNECTED' && h('small', null, 'The key cannot be used until the key store is connected.')]],
      ['Proxy', store.XksProxyConfiguration && store.XksProxyConfiguration.UriEndpoint + store.XksProxyConfiguration.UriPath],
    ]), signal),
    facts([['Type', KINDS[Origin]], ['ID', copyable('the key store ID', CustomKeyStoreId)], ['Cluster', CloudHsmClusterId], ['External key', XksKeyConfiguration?.Id]]),
  ]);
}

/**
 * Saves an asymmetric key's public key as a file.
 * @param {Subject} subject
 * @param {'PEM' | 'DER'} format
 */
const downloadPublicKey = ({ region, key: KeyId, metadata }, format) => perform(kmsCommand({ region, operation: 'GetPublicKey', input: { KeyId } }), async () => {
  const { PublicKey } = await kms(region, 'GetPublicKey', { KeyId });
  const content = format === 'DER' ? Uint8Array.from(atob(PublicKey), (character) => character.charCodeAt(0))
    : `-----BEGIN PUBLIC KEY-----\n${PublicKey.match(/.{1,64}/g).join('\n')}\n-----END PUBLIC KEY-----\n`;
  const link = h('a', { href: URL.createObjectURL(new Blob([content])), download: `publicKey-${metadata.KeyId}.${format.toLowerCase()}` });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
  return `Downloaded ${link.download}`;
});

/**
 * Returns one version of a key's material. Imported versions can be deleted and reimported one by one.
 * @param {Subject} subject
 * @param {any} version
 * @param {any} [listed] the row of an imported key in the key list
 */
function material(subject, { KeyMaterialId: id, KeyMaterialState: state, ImportState: imported, ValidTo: until, RotationDate: at, RotationType: type }, listed) {
  // The API still calls expired material imported.
  const isExpired = imported === 'IMPORTED' && listed?.needs_import.includes(id);
  const isSpare = state?.startsWith('PENDING') && !listed?.rotating;
  const short = id?.slice(0, 16) ?? '';
  const since = at ? `${date(at)}, ${type === 'ON_DEMAND' ? 'on demand' : 'automatic'}` : state?.startsWith('PENDING') ? '' : 'original';
  return [
    h('span', null, h('code', null, short), ` ${isExpired ? 'expired' : imported === 'PENDING_IMPORT' ? 'needs an import' : MATERIALS[state] ?? ''}`,
      h('small', null, since, until && `; ${isExpired ? 'expired' : 'expires'} ${date(until)}`)),
    (isExpired || imported === 'PENDING_IMPORT') && smallAction(isExpired ? 'Reimport' : 'Import', short, () => importMaterial(subject, id)),
    !isExpired && imported === 'IMPORTED' && smallAction('Delete', short, () => deleteMaterial(subject, id, isSpare)),
  ];
}

/** Describes the rotation of an AWS managed key that has not rotated yet. @param {any} listed its row in the key list */
const newManagedRotation = ({ rotation_days: days }) => [
  `Every ${count(days)} days`, h('small', null, 'GetKeyRotationStatus reports the rotation of an AWS managed key only after the first one.'),
];

/**
 * Returns the cards that have queries of their own, beginning with the policy's.
 * @param {Subject} subject
 * @param {(alias: string | undefined) => void} onAlias
 * @param {AbortSignal} signal
 */
function detailCards(subject, onAlias, signal) {
  const { region, key: KeyId, metadata } = subject;
  const isOwn = metadata.KeyManager === 'CUSTOMER';
  const newest = newestEntry(region, metadata.KeyId);
  /**
   * Writes to other keys do not reload these queries, which would flood the audit trail.
   * @template T
   * @param {Query<T>['load']} load
   * @param {(value: T) => Part | Part[]} render
   * @param {Query<T>['changesWithTime']} [changesWithTime]
   */
  const section = (load, render, changesWithTime) => live({ regions: [region], needsQuorum: true, version: newest, load, changesWithTime }, render, signal);
  const list = (/** @type {string} */ operation, /** @type {string} */ member) => (/** @type {AbortSignal} */ abort) => listAll(region, operation, { KeyId }, member, abort);
  const rotation = async (/** @type {AbortSignal} */ abort) => ({
    status: await kms(region, 'GetKeyRotationStatus', { KeyId }, abort),
    versions: isOwn ? await listAll(region, 'ListKeyRotations', { KeyId, IncludeKeyMaterial: 'ALL_KEY_MATERIAL' }, 'Rotations', abort) : [],
    listed: metadata.Origin === 'EXTERNAL' || !isOwn ? await listedKey(subject, abort) : undefined,
  });
  const download = (/** @type {'PEM' | 'DER'} */ format) => h('button', {
    type: 'button', class: 'small', 'aria-label': `Download ${format} of the public key`, onclick: () => downloadPublicKey(subject, format),
  }, `Download ${format}`);
  return [
    card('Policy', section((abort) => readPolicy(subject, abort), policyInWords),
      isOwn && smallAction('Add a user', '', () => addUser(subject)), isOwn && smallAction('Edit', 'the policy', () => editPolicy(subject))),
    metadata.CustomKeyStoreId && storeCard(subject, signal),
    /^(RSA|ECC|SM2|ML)/.test(metadata.KeySpec) && card('Public key',
      h('p', { class: 'soft' }, 'An X.509 SubjectPublicKeyInfo, for use outside KMS. The key must be enabled.'), download('PEM'), download('DER')),
    card('Aliases', section(list('ListAliases', 'Aliases'), (aliases) => {
      onAlias(aliases[0]?.AliasName);
      return rows(aliases, ({ AliasName: name, AliasArn }) => [h('span', null, name),
        h('span', { class: 'buttons' }, copyButton(`of ${name}`, () => AliasArn, 'Copy ARN'), isOwn && smallAction('Delete', name, () => deleteAlias(subject, name)))]);
    }), isOwn && smallAction('Add', 'an alias', () => addAlias(subject))),
    isOwn && card('Tags', section(list('ListResourceTags', 'Tags'), (tags) => rows(tags, (tag) => [
      tagInWords(tag), smallAction('Remove', tag.TagKey, () => removeTag(subject, tag.TagKey, tag.TagValue)),
    ])), smallAction('Add', 'a tag', () => addTag(subject))),
    metadata.KeySpec === 'SYMMETRIC_DEFAULT' && !metadata.CustomKeyStoreId && card('Rotation', section(rotation, ({ status, versions, listed }) => [
      h('p', null, isOwn || status.KeyRotationEnabled ? rotationInWords(status) : newManagedRotation(listed)),
      status.OnDemandRotationStartDate && h('p', { class: 'pending' }, `An on-demand rotation has been in progress since ${date(status.OnDemandRotationStartDate)}`),
      versions.length > 0 && rows(versions.toReversed(), (version) => material(subject, version, listed)),
    ], ({ status }) => Boolean(status.OnDemandRotationStartDate)),
    isOwn && metadata.Origin === 'AWS_KMS' && h('span', { class: 'not-on-replica' }, smallAction('Change', 'the rotation settings', () => editRotation(subject)))),
    card('Grants', section(list('ListGrants', 'Grants'), (grants) => rows(grants, (grant) => [grantInWords(grant),
      h('span', { class: 'buttons' }, copyButton(`of the grant ${grant.Name || grant.GrantId}`, () => grant.GrantId, 'Copy ID'),
        smallAction('Revoke', grant.Name || grant.GrantId, () => revokeGrant(subject, grant))),
    ])), isOwn && smallAction('Add', 'a grant', () => addGrant(subject))),
  ];
}

/**
 * Shows the policy's card without the others, so that a denial of DescribeKey can be undone.
 * @param {Subject} subject
 * @param {HTMLElement} parts
 * @param {AbortSignal} signal
 */
const showPolicyAlone = (subject, parts, signal) => watch({ regions: [subject.region], needsQuorum: true, load: (abort) => readPolicy(subject, abort) }, (result) => {
  redraw(parts, card('Policy', result.value ? policyInWords(result.value) : queryError(result), smallAction('Edit', 'the policy', () => editPolicy(subject))));
}, signal);

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function keyView(main, route) {
  const { region, path: [account, id], signal } = route;
  /** @type {Subject} */
  const subject = { region, key: `arn:${partition(region)}:kms:${region}:${account}:key/${id}`, metadata: undefined };
  const title = h('h1', { tabIndex: -1 }, id);
  const [state, failure, general, family] = [h('span'), h('div'), h('div'), h('div')];
  const actions = h('div', { class: 'menu acts', role: 'group', 'aria-label': 'Actions' });
  // The diagram of a multi-Region key stands between the main cards and the others.
  const [parts, moreParts] = [h('div', { class: 'parts' }), h('div', { class: 'parts' })];
  const history = keyHistory(route, id);
  /** Ends the queries of the cards. @type {AbortController | undefined} */
  let details;
  let policyAlone = new AbortController();
  let memberQueries = new AbortController();
  let memberRegions = '';

  fill(main, h('p', { class: 'back' }, h('a', { href: address(['keys', region]) }, `Keys in ${region}`)),
    h('div', { class: 'title' }, title, state), failure, actions,
    parts, id.startsWith('mrk-') && protocolCard(history, id, signal), moreParts, history.element);

  watch(metadataQuery(region, subject.key), (result) => {
    const metadata = result.value;
    const isDenied = result.error?.code === 'AccessDeniedException';
    fill(failure, queryError(result), isDenied && h('p', { class: 'about' },
      `This key belongs to account ${account}. To see all its details, choose “Acting as” above, and enter an identity that its policy allows.`));
    fill(state, metadata && badge(metadata.KeyState));
    policyAlone.abort();
    if (!metadata) {
      details?.abort();
      [details, memberRegions] = [undefined, ''];
      setText(title, id);
      redraw(actions, isDenied && h('button', { type: 'button', onclick: () => encryptWithoutMetadata(subject) }, 'Encrypt and decrypt…'));
      redraw(parts);
      redraw(moreParts);
      policyAlone = new AbortController();
      if (isDenied) showPolicyAlone(subject, parts, AbortSignal.any([signal, policyAlone.signal]));
      return;
    }
    subject.metadata = metadata;
    const isOwn = metadata.KeyManager === 'CUSTOMER';
    redraw(actions, isOwn && menu(subject));
    redraw(general, generalFacts(metadata));
    const configuration = metadata.MultiRegionConfiguration;
    main.classList.toggle('of-replica', configuration?.MultiRegionKeyType === 'REPLICA');
    if (!details) {
      details = new AbortController();
      const [policy, ...others] = detailCards(subject, (alias) => setText(title, alias ?? id), AbortSignal.any([signal, details.signal]));
      fill(parts, card('General', general, isOwn && smallAction('Edit', 'the description', () => editDescription(subject))),
        configuration && card('Regions', family), policy, !configuration && others);
      fill(moreParts, configuration && others);
    }
    const regions = configuration && [configuration.PrimaryKey, ...(configuration.ReplicaKeys ?? [])].map(({ Region }) => Region).sort().join();
    if (!regions || regions === memberRegions) return;
    memberRegions = regions;
    memberQueries.abort();
    memberQueries = new AbortController();
    redraw(family, members(metadata, AbortSignal.any([signal, details.signal, memberQueries.signal])));
  }, signal);
}
