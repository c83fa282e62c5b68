// The content of each step of the wizard. Every field writes to the draft as soon as it changes.

import { ALIAS, withPrefix } from './aliases.js';
import { kmsCommand } from './commands.js';
import { diff } from './diff.js';
import { fill, h, redraw } from './dom.js';
import { SPECS, configure, creationCalls, generatedPolicy, isStored, originsOf } from './draft.js';
import { PRINCIPAL, jsonError } from './policy.js';
import { acceptShortNames } from './principal-input.js';
import { address } from './route.js';
import { show, whoAmI } from './server.js';
import { watch } from './store.js';
import { storesQuery } from './stores.js';
import { tagEditor, tagsOf } from './tags.js';
import { USAGES, check, commandBox, facts, field, live, queryError } from './widgets.js';

/** @import { Draft } from './draft.js' */
/** @import { Part } from './dom.js' */

/**
 * `beforeLeave` registers a function that moves text that was typed but not yet added into the draft. `setBusy`
 * disables Next while the step loads something that the draft depends on.
 * @typedef {{ draft: Draft, region: string, store: string, save: () => void, beforeLeave: (commit: () => void) => void,
 *   setBusy: (isBusy: boolean) => void, signal: AbortSignal }} StepContext
 */

/**
 * @param {string} title
 * @param {string} name
 * @param {string} chosen
 * @param {[string, string, string][]} options the value, the label and the hint of each
 * @param {(value: string) => void} choose
 */
const radios = (title, name, chosen, options, choose) => h('fieldset', { class: 'choice' }, h('legend', null, title),
  options.map(([value, label, hint]) => h('label', null,
    h('input', { type: 'radio', name, value, 'data-id': `${name} ${value}`, checked: value === chosen, onchange: () => choose(value) }), h('span', null, label), h('small', null, hint))));

/** @param {StepContext} context */
function configureStep({ draft, region, store: linked, save, setBusy, signal }) {
  const element = h('div', { class: 'step' });
  /** `undefined` while they load. @type {any[] | undefined} */
  let stores;
  const change = (/** @type {Partial<Draft>} */ changes) => {
    configure(draft, changes);
    draw();
    save();
  };

  function storeFields() {
    const ofType = (stores ?? []).filter((store) => store.CustomKeyStoreType === draft.origin);
    const connected = ofType.filter((store) => store.ConnectionState === 'CONNECTED');
    // A key store that was chosen is never replaced silently.
    if (!draft.store) draft.store = connected[0]?.CustomKeyStoreId ?? '';
    const isChosen = connected.some((store) => store.CustomKeyStoreId === draft.store);
    const select = h('select', { required: true, 'data-id': 'store', onchange: () => change({ store: select.value }) },
      !isChosen && h('option', { value: '' }, stores ? 'Choose a connected key store' : 'Loading…'),
      connected.map((store) => h('option', { value: store.CustomKeyStoreId, selected: store.CustomKeyStoreId === draft.store }, store.CustomKeyStoreName)));
    const externalKey = h('input', { required: true, maxLength: 128, value: draft.externalKey, spellcheck: false, 'data-id': 'external', oninput: () => (draft.externalKey = externalKey.value) });
    return [
      stores && !connected.length && h('p', { class: 'note' }, ofType.length ? 'No key store of this type is connected. Open ' : 'There is no key store of this type. Open ',
        h('a', { href: address(['stores', region]) }, 'Custom key stores'), ofType.length ? ' to connect one.' : ' to create one.'),
      field('Key store', select),
      draft.origin === 'EXTERNAL_KEY_STORE' && field('External key ID', externalKey, 'The key’s ID in the external key manager. The mock proxy of keyrum dev has the keys foo and bar'),
    ];
  }

  function draw() {
    const [specs, origins] = [SPECS[draft.type][draft.usage], originsOf(draft.spec)];
    const spec = h('select', { 'data-id': 'spec', onchange: () => change({ spec: spec.value }) }, specs.map((name) => h('option', { selected: name === draft.spec }, name)));
    redraw(element,
      radios('Key type', 'type', draft.type, [
        ['symmetric', 'Symmetric', 'A single secret key that never leaves Keyrum'],
        ['asymmetric', 'Asymmetric', 'A private key and a public key that you can share'],
      ], (type) => change({ type })),
      radios('Key usage', 'usage', draft.usage, Object.keys(SPECS[draft.type]).map((usage) => [usage, USAGES[usage], '']), (usage) => change({ usage })),
      specs.length > 1 && field('Key spec', spec),
      origins.length > 1 && radios('Key material origin', 'origin', draft.origin, origins, (origin) => change({ origin, store: '' })),
      isStored(draft.origin) ? storeFields() : radios('Regionality', 'regionality', draft.multiRegion ? 'multi' : 'single', [
        ['single', 'Single-Region key', `The key exists only in ${region}`],
        ['multi', 'Multi-Region key', 'You can replicate the key to other Regions'],
      ], (value) => change({ multiRegion: value === 'multi' })));
  }

  draw();
  setBusy(Boolean(linked) || isStored(draft.origin));
  // An identity that may not list the key stores creates no keys in them.
  watch(storesQuery(region), ({ value = [] }) => {
    const isFirst = !stores;
    stores = value;
    setBusy(false);
    const wanted = isFirst && value.find((store) => store.CustomKeyStoreId === linked);
    if (wanted) change({ origin: wanted.CustomKeyStoreType, store: linked });
    else if (isStored(draft.origin)) change({});
  }, signal);
  return element;
}

/** @param {StepContext} context */
function labelsStep({ draft, save }) {
  const alias = h('input', { required: true, value: draft.alias, pattern: ALIAS, maxLength: 250, spellcheck: false, id: 'alias', oninput: () => (draft.alias = alias.value) });
  const description = h('textarea', { rows: 2, maxLength: 8192, value: draft.description, oninput: () => (draft.description = description.value) });
  return [field('Alias', alias, 'Applications can refer to the key as alias/NAME. Use letters, digits, and / _ -'), field('Description', description), tagEditor(draft, save).element];
}

/**
 * Returns an editor for a list of principals, with a checkbox for each user and role that exists.
 * @param {StepContext} context
 * @param {string[]} chosen
 * @param {{ label: string, pattern: string, hint: string, offersDeclared?: boolean }} options
 */
function principals({ region, save, beforeLeave, signal }, chosen, { label, pattern, hint, offersDeclared }) {
  const [boxes, list] = [h('div'), h('ul', { class: 'rows' })];
  /** @type {string[]} */
  let declared = [];
  const set = (/** @type {string} */ name, /** @type {boolean} */ isChosen) => {
    if (isChosen && !chosen.includes(name)) chosen.push(name);
    if (!isChosen && chosen.includes(name)) chosen.splice(chosen.indexOf(name), 1);
    draw();
    save();
  };
  function draw() {
    redraw(boxes, declared.length > 0 && h('fieldset', { class: 'declared' }, h('legend', null, 'Users and roles'), declared.map((arn) => {
      const [, account, kind, name] = /::(\d+):(user|role)\/(?:.*\/)?(.*)$/.exec(arn) ?? [];
      const box = h('input', { type: 'checkbox', 'data-id': arn, checked: chosen.includes(arn), onchange: () => set(arn, box.checked) });
      return check(box, h('b', null, name), ` ${kind} in account ${account}`, h('small', null, arn));
    })));
    redraw(list, chosen.filter((name) => !declared.includes(name)).map((name) => h('li', null, h('span', null, name), h('button', {
      type: 'button', class: 'small', 'aria-label': `Remove ${name}`,
      onclick: () => {
        input.focus();
        set(name, false);
      },
    }, 'Remove'))));
  }
  const add = () => {
    const name = entered();
    if (!name || !input.validity.valid) return;
    input.value = '';
    set(name, true);
  };
  const input = h('input', {
    pattern: offersDeclared ? '.*' : `\\s*(${pattern})\\s*`, spellcheck: false,
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key !== 'Enter' || !input.value) return;
      event.preventDefault();
      if (input.reportValidity()) add();
    },
  });
  const entered = offersDeclared ? acceptShortNames(input, { region, pattern }) : () => input.value.trim();
  beforeLeave(add);
  draw();
  if (offersDeclared) {
    watch({ regions: [region], needsQuorum: true, load: (abort) => show('people', { region }, abort) }, ({ value }) => {
      declared = value?.people ?? [];
      draw();
    }, signal);
  }
  return h('div', null, boxes,
    h('div', { class: 'adding' }, field(label, input, hint), h('button', { type: 'button', 'aria-label': `Add: ${label}`, onclick: () => input.reportValidity() && add() }, 'Add')), list);
}

/** @param {StepContext} context */
function administratorsStep(context) {
  const { draft } = context;
  const mayDelete = h('input', { type: 'checkbox', checked: draft.mayDelete, oninput: () => (draft.mayDelete = mayDelete.checked) });
  return [
    h('p', { class: 'soft' }, 'Key administrators can manage the key and its policy through the API, but cannot use it for cryptographic operations. The account’s IAM policies can also give access to principals that are not listed here.'),
    principals(context, draft.administrators, { label: 'IAM user or role', pattern: PRINCIPAL, offersDeclared: true, hint: 'An ARN, such as arn:aws:iam::000000000000:role/Admin' }),
    check(mayDelete, 'Allow key administrators to delete this key'),
  ];
}

/** @param {StepContext} context */
const usersStep = (context) => [
  h('p', { class: 'soft' }, `Key users can use the key for cryptographic operations: ${USAGES[context.draft.usage].toLowerCase()}.`),
  principals(context, context.draft.users, { label: 'IAM user or role', pattern: PRINCIPAL, offersDeclared: true, hint: 'The ARN of the user or role' }),
  principals(context, context.draft.accounts, { label: 'Another AWS account', pattern: '[0-9]{12}', hint: 'A 12-digit account ID. That account’s IAM policies decide which of its principals can use the key' }),
];

/**
 * Returns the editor of the policy. Its text, in the field `policy`, is what the key is created with.
 * @param {StepContext} context
 * @param {string} account
 */
function policyEditor({ draft, region, save }, account) {
  const generated = generatedPolicy(draft, region, account);
  const discarded = draft.edited?.base === generated ? null : draft.edited;
  const editor = h('textarea', { name: 'policy', rows: 16, class: 'code', required: true, spellcheck: false, value: discarded ? generated : draft.edited?.text ?? generated });
  const [changes, command] = [h('div', { class: 'conflict' }), h('div')];
  const update = () => {
    const isEdited = editor.value !== generated;
    // After a reload the page acts as the default identity until the secret is entered again, which must not erase the edits.
    if (isEdited || draft.edited?.account === account) draft.edited = isEdited ? { base: generated, text: editor.value, account } : null;
    editor.setCustomValidity(jsonError(editor.value));
    fill(changes, isEdited && [diff('Your edits, which override the administrators and users above', generated, editor.value), h('button', { type: 'button', onclick: reset }, 'Discard the edits')]);
    fill(command, commandBox(kmsCommand(...creationCalls(draft, region, editor.value))));
    save();
  };
  function reset() {
    editor.value = generated;
    editor.focus();
    update();
  }
  editor.addEventListener('input', update);
  update();
  return h('div', { class: 'step' },
    discarded && h('div', { class: 'conflict', role: 'alert' },
      h('p', null, 'The policy was generated again, because a setting that it depends on has changed. It no longer has your edits.'), diff('Discarded edits', discarded.base, discarded.text)),
    field('Key policy', editor, 'The AWS console would generate the same policy. If you edit it, the key is created with your version.'), changes, command);
}

/** @param {StepContext} context */
function reviewStep(context) {
  const { draft, region, setBusy, signal } = context;
  const names = (/** @type {string[]} */ list) => list.join('\n') || 'None';
  const policy = h('div');
  // The policy names the identity's account, and the user can change the identity on this step.
  setBusy(true);
  watch({ regions: [], load: () => whoAmI(region) }, (result) => {
    fill(policy, queryError(result), result.value && policyEditor(context, result.value.Account));
    setBusy(!result.value);
  }, signal);
  const storeName = () => live(storesQuery(region), (stores) => stores.find((store) => store.CustomKeyStoreId === draft.store)?.CustomKeyStoreName ?? `${draft.store} (not found)`, signal);
  return [facts([
    ['Alias', withPrefix(draft.alias)], ['Description', draft.description || '–'], ['Spec and usage', `${draft.spec}, ${USAGES[draft.usage]}`],
    ['Material', draft.origin === 'EXTERNAL' && 'To be imported'],
    ['Key store', isStored(draft.origin) && storeName()],
    ['External key', draft.origin === 'EXTERNAL_KEY_STORE' && draft.externalKey],
    ['Regionality', draft.multiRegion ? `Multi-Region, with its primary in ${region}` : `Single-Region, in ${region}`],
    ['Tags', names(tagsOf(draft).map(({ TagKey, TagValue }) => `${TagKey}: ${TagValue}`))],
    ['Administrators', [names(draft.administrators), draft.administrators.length > 0 && h('small', null, `They ${draft.mayDelete ? 'can' : 'cannot'} delete the key`)]],
    ['Users', names(draft.users)], ['Other accounts', names(draft.accounts)],
  ]), policy];
}

/** @type {[string, (context: StepContext) => Part | Part[]][]} */
export const STEPS = [['Configure key', configureStep], ['Add labels', labelsStep], ['Administrators', administratorsStep], ['Users', usersStep], ['Review', reviewStep]];
