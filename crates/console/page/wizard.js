// Making a key in the steps that people know, up to the policy that the real console would write.

import { field } from './actions.js';
import { command, fill, h, tell } from './dom.js';
import { USAGES } from './keys.js';
import { consolePolicy } from './policy.js';
import { Refusal, lines, kms, show } from './server.js';
import { KINDS, listStores } from './stores.js';

/** The kinds of material that each use can have, by type. @type {Record<string, Record<string, string[]>>} */
const SPECS = {
  symmetric: {
    ENCRYPT_DECRYPT: ['SYMMETRIC_DEFAULT'],
    GENERATE_VERIFY_MAC: ['HMAC_256', 'HMAC_224', 'HMAC_384', 'HMAC_512'],
  },
  asymmetric: {
    ENCRYPT_DECRYPT: ['RSA_2048', 'RSA_3072', 'RSA_4096'],
    SIGN_VERIFY: [
      'RSA_2048', 'RSA_3072', 'RSA_4096', 'ECC_NIST_P256', 'ECC_NIST_P384', 'ECC_NIST_P521', 'ECC_SECG_P256K1',
      'ECC_NIST_EDWARDS25519', 'ML_DSA_44', 'ML_DSA_65', 'ML_DSA_87',
    ],
    KEY_AGREEMENT: ['ECC_NIST_P256', 'ECC_NIST_P384', 'ECC_NIST_P521'],
    ENCAPSULATE_DECAPSULATE: ['ML_KEM_512', 'ML_KEM_768', 'ML_KEM_1024'],
  },
};

/** Where a key's secret can come from. @type {[string, string, string][]} */
const ORIGINS = [
  ['AWS_KMS', 'KMS', 'Keyrum generates the key material'],
  ['EXTERNAL', 'External', 'You import the key material after you create the key'],
  ['AWS_CLOUDHSM', KINDS.AWS_CLOUDHSM, 'A CloudHSM cluster generates and stores the key material'],
  ['EXTERNAL_KEY_STORE', KINDS.EXTERNAL_KEY_STORE, 'The key material stays in your external key manager, behind a proxy'],
];

/** @param {string} origin */
const isStored = (origin) => origin in KINDS;

/** @param {string} spec */
const originsOf = (spec) => ORIGINS.filter(([origin]) => (isStored(origin) ? spec === 'SYMMETRIC_DEFAULT' : !spec.startsWith('ML_') || origin === 'AWS_KMS'));

const STEPS = ['Configure key', 'Add labels', 'Administrators', 'Users', 'Review'];

/** @param {string} region @param {string} account */
const blank = (region, account) => ({
  region, account, type: 'symmetric', usage: 'ENCRYPT_DECRYPT', spec: 'SYMMETRIC_DEFAULT', origin: 'AWS_KMS', multiRegion: false,
  store: '', outside: '',
  alias: '', description: '', tags: /** @type {[string, string][]} */ ([]),
  administrators: /** @type {string[]} */ ([]), mayDelete: true,
  users: /** @type {string[]} */ ([]), accounts: /** @type {string[]} */ ([]),
  /** What was written in place of the policy that follows from the rest. */
  policy: /** @type {string | null} */ (null),
});

/** @typedef {ReturnType<typeof blank>} Draft */

/**
 * One of a few, each with a word about it.
 * @param {string} legend
 * @param {string} name
 * @param {string} chosen
 * @param {[string, string, string][]} options value, label, hint
 * @param {(value: string) => void} choose
 */
const choice = (legend, name, chosen, options, choose) => h('fieldset', { class: 'choice' }, h('legend', null, legend),
  options.map(([value, label, hint]) => h('label', null,
    h('input', { type: 'radio', name, value, checked: value === chosen, onchange: () => choose(value) }), h('span', null, label), h('small', null, hint))));

/**
 * A list that grows by what is entered.
 * @param {string[]} held
 * @param {{ label: string, pattern: string, hint: string, suggested?: string[] }} what
 */
function names(held, { label, pattern, hint, suggested = [] }) {
  const list = h('ul', { class: 'rows' });
  const id = `suggested-${label.toLowerCase().replaceAll(' ', '-')}`;
  const input = h('input', { pattern, spellcheck: false, list: id });
  const draw = () => fill(list, held.map((name) => h('li', null, h('span', null, name), h('button', {
    type: 'button', class: 'quiet', 'aria-label': `Remove ${name}`,
    onclick: () => {
      held.splice(held.indexOf(name), 1);
      draw();
    },
  }, 'Remove'))));
  /** Takes what stands in the field; false if it cannot be meant. */
  const take = () => {
    const name = input.value.trim();
    if (!input.reportValidity()) return false;
    if (name && !held.includes(name)) held.push(name);
    input.value = '';
    draw();
    return true;
  };
  input.addEventListener('keydown', (event) => {
    if (event.key !== 'Enter' || !input.value) return;
    event.preventDefault();
    take();
  });
  draw();
  return {
    take,
    part: h('div', null, h('div', { class: 'adding' }, field(label, input, hint), h('button', { type: 'button', onclick: take }, 'Add')),
      h('datalist', { id }, suggested.map((value) => h('option', { value }))), list),
  };
}

const PERSON = 'arn:aws[a-z\\-]*:(iam|sts)::[0-9]{12}:.+';

/**
 * @param {HTMLElement} main
 * @param {{ account: () => Promise<string> }} frame
 * @param {string} region
 * @param {string} [store] the custom key store that the key is to be in
 */
export async function wizardView(main, frame, region, store) {
  const draft = blank(region, await frame.account());
  const people = await show('people').then((told) => told.people, () => []);
  // Whoever may not see the stores makes no keys in them.
  const stores = await listStores(region).catch(() => []);
  const chosen = stores.find(({ CustomKeyStoreId: id }) => id === store);
  if (chosen) Object.assign(draft, { origin: chosen.CustomKeyStoreType, store });
  let step = 0;
  /** What a step does before it is left; false keeps it. @type {() => boolean} */
  let leave = () => true;

  const made = () => JSON.stringify(consolePolicy(draft), null, 2);
  /** @returns {Record<string, any>} */
  const input = () => ({
    ...(draft.description && { Description: draft.description }),
    KeySpec: draft.spec, KeyUsage: draft.usage,
    ...(draft.origin !== 'AWS_KMS' && { Origin: draft.origin }),
    ...(isStored(draft.origin) && { CustomKeyStoreId: draft.store }),
    ...(draft.origin === 'EXTERNAL_KEY_STORE' && { XksKeyId: draft.outside }),
    ...(draft.multiRegion && { MultiRegion: true }),
    Policy: JSON.stringify(JSON.parse(draft.policy ?? made())),
    ...(draft.tags.length && { Tags: draft.tags.map(([TagKey, TagValue]) => ({ TagKey, TagValue })) }),
  });
  const alias = () => `alias/${draft.alias}`;

  const configure = () => {
    leave = () => {
      if (!isStored(draft.origin) || draft.store) return true;
      fill(trouble, 'This origin requires a connected key store. Connect one, or choose another origin.');
      return false;
    };
    const usages = Object.keys(SPECS[draft.type]);
    const specs = SPECS[draft.type][draft.usage];
    const redraw = () => draw(false);
    const spec = h('select', {
      onchange: () => {
        draft.spec = spec.value;
        redraw();
      },
    }, specs.map((name) => h('option', { selected: name === draft.spec }, name)));
    const origins = originsOf(draft.spec);
    if (!origins.some(([origin]) => origin === draft.origin)) draft.origin = 'AWS_KMS';
    return [
      choice('Key type', 'type', draft.type, [
        ['symmetric', 'Symmetric', 'A single secret key that never leaves Keyrum'],
        ['asymmetric', 'Asymmetric', 'A private key and a public key that you can share'],
      ], (type) => {
        const usage = Object.keys(SPECS[type]).includes(draft.usage) ? draft.usage : 'ENCRYPT_DECRYPT';
        Object.assign(draft, { type, usage, spec: SPECS[type][usage][0], origin: 'AWS_KMS' });
        redraw();
      }),
      choice('Key usage', 'usage', draft.usage, usages.map((usage) => [usage, USAGES[usage], '']), (usage) => {
        Object.assign(draft, { usage, spec: SPECS[draft.type][usage][0] });
        redraw();
      }),
      specs.length > 1 ? field('Key spec', spec) : null,
      origins.length > 1 ? choice('Key material origin', 'origin', draft.origin, origins, (origin) => {
        Object.assign(draft, { origin, store: '' }, isStored(origin) && { multiRegion: false });
        redraw();
      }) : null,
      isStored(draft.origin) ? inStore() : null,
      isStored(draft.origin) ? null : choice('Regionality', 'regionality', draft.multiRegion ? 'multi' : 'single', [
        ['single', 'Single-Region key', `The key exists only in ${region}`],
        ['multi', 'Multi-Region key', 'You can replicate the key to other Regions'],
      ], (value) => (draft.multiRegion = value === 'multi')),
    ];
  };

  /** Which store, and which key outside. */
  const inStore = () => {
    const own = stores.filter((one) => one.CustomKeyStoreType === draft.origin);
    const ready = own.filter((one) => one.ConnectionState === 'CONNECTED');
    const link = h('a', { href: `#/stores/${region}` }, 'Custom key stores');
    if (!ready.length) {
      return h('p', { class: 'note' }, own.length ? 'No key store of this type is connected. Open ' : 'There is no key store of this type. Open ', link, own.length ? ' to connect one.' : ' to create one.');
    }
    if (!ready.some((one) => one.CustomKeyStoreId === draft.store)) draft.store = ready[0].CustomKeyStoreId;
    const choose = h('select', { onchange: () => (draft.store = choose.value) }, ready.map((one) => (
      h('option', { value: one.CustomKeyStoreId, selected: one.CustomKeyStoreId === draft.store }, one.CustomKeyStoreName))));
    const outside = h('input', { required: true, maxLength: 128, value: draft.outside, spellcheck: false, oninput: () => (draft.outside = outside.value) });
    return h('div', { class: 'step' }, field('Key store', choose),
      draft.origin === 'EXTERNAL_KEY_STORE' ? field('External key ID', outside, 'The key’s ID in the external key manager. The mock proxy of keyrum dev has the keys foo and bar') : null);
  };

  const labels = () => {
    const name = h('input', { required: true, value: draft.alias, pattern: '(?!aws/)[a-zA-Z0-9\\/_\\-]+', maxLength: 250, spellcheck: false, id: 'alias' });
    const about = h('textarea', { rows: 2, maxLength: 8192, value: draft.description });
    const [key, value] = [h('input', { maxLength: 128 }), h('input', { maxLength: 256 })];
    const list = h('ul', { class: 'rows' });
    const show = () => fill(list, draft.tags.map((tag) => h('li', null, h('span', null, h('b', null, tag[0]), ` ${tag[1]}`), h('button', {
      type: 'button', class: 'quiet', 'aria-label': `Remove the tag ${tag[0]}`,
      onclick: () => {
        draft.tags.splice(draft.tags.indexOf(tag), 1);
        show();
      },
    }, 'Remove'))));
    const take = () => {
      if (key.value) draft.tags = [...draft.tags.filter(([one]) => one !== key.value), [key.value, value.value]];
      key.value = value.value = '';
      show();
    };
    show();
    leave = () => {
      take();
      Object.assign(draft, { alias: name.value, description: about.value });
      return true;
    };
    return [
      field('Alias', name, 'Applications can refer to the key as alias/NAME. Use letters, digits, and / _ -'), field('Description', about),
      h('fieldset', null, h('legend', null, 'Tags'),
        h('div', { class: 'adding' }, field('Tag key', key), field('Tag value', value), h('button', { type: 'button', onclick: take }, 'Add')), list),
    ];
  };

  const administrators = () => {
    const list = names(draft.administrators, { label: 'IAM user or role', pattern: PERSON, suggested: people, hint: 'An ARN, such as arn:aws:iam::000000000000:role/Admin' });
    const deletes = h('input', { type: 'checkbox', checked: draft.mayDelete, onchange: () => (draft.mayDelete = deletes.checked) });
    leave = list.take;
    return [
      h('p', { class: 'soft' }, 'Key administrators can manage the key and its policy through the API, but cannot use it for cryptographic operations. The account’s IAM policies can also give access to principals that are not listed here.'),
      list.part, h('label', { class: 'check' }, deletes, 'Allow key administrators to delete this key'),
    ];
  };

  const users = () => {
    const list = names(draft.users, { label: 'IAM user or role', pattern: PERSON, suggested: people, hint: 'The ARN of the user or role' });
    const others = names(draft.accounts, { label: 'Another AWS account', pattern: '[0-9]{12}', hint: 'A 12-digit account ID. That account’s IAM policies decide which of its principals can use the key' });
    leave = () => list.take() && others.take();
    return [h('p', { class: 'soft' }, `Key users can use the key for cryptographic operations: ${USAGES[draft.usage].toLowerCase()}.`), list.part, others.part];
  };

  const review = () => {
    const policy = h('textarea', { rows: 20, class: 'code', spellcheck: false, value: draft.policy ?? made(), 'aria-label': 'Key policy' });
    const shown = h('div');
    const renew = () => {
      draft.policy = policy.value === made() ? null : policy.value;
      let wrong = '';
      try {
        fill(shown, command(lines(region, 'CreateKey', input())),
          command(lines(region, 'CreateAlias', { AliasName: alias(), TargetKeyId: 'KEY_ID' })));
      } catch (error) {
        wrong = `The policy is not valid JSON: ${/** @type {Error} */ (error).message}`;
      }
      policy.setCustomValidity(wrong);
    };
    policy.addEventListener('input', renew);
    renew();
    const rows = [
      ['Alias', alias()], ['Description', draft.description || '–'], ['Spec and usage', `${draft.spec}, ${USAGES[draft.usage]}`],
      ...(draft.origin === 'EXTERNAL' ? [['Material', 'to be imported']] : []),
      ...(isStored(draft.origin) ? [['Key store', stores.find((one) => one.CustomKeyStoreId === draft.store)?.CustomKeyStoreName]] : []),
      ...(draft.origin === 'EXTERNAL_KEY_STORE' ? [['External key', draft.outside]] : []),
      ['Regionality', draft.multiRegion ? `Multi-Region, with its primary in ${region}` : `Single-Region, in ${region}`],
      ['Tags', draft.tags.map(([key, value]) => `${key}: ${value}`).join(', ') || 'none'],
    ];
    return [
      h('dl', { class: 'facts' }, rows.map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value)))),
      h('label', null, 'Key policy', policy, h('small', null, 'The AWS console would generate the same policy. If you edit it, the key is created with your version.')),
      h('p', { class: 'soft' }, 'Equivalent commands:'), shown,
    ];
  };

  const trouble = h('p', { class: 'trouble', role: 'alert' });
  const next = h('button', { type: 'submit', class: 'main' });
  const back = h('button', { type: 'button', onclick: () => go(step - 1) }, 'Back');
  const body = h('div', { class: 'step' });
  const steps = h('ol', { class: 'steps' });
  const heading = h('h2', { tabIndex: -1 });
  const form = h('form', { class: 'card wizard' }, heading, body, trouble,
    h('div', { class: 'end' }, h('a', { class: 'button', href: `#/keys/${region}` }, 'Cancel'), back, next));

  /** @param {number} to */
  function go(to) {
    // Back goes in any case: what is wrong is seen again on the way forth.
    if (!leave() && to > step) return;
    step = to;
    draw(true);
  }

  /** @param {boolean} entered */
  function draw(entered) {
    const focused = /** @type {HTMLInputElement | null} */ (document.activeElement);
    const [name, value] = [focused?.name, focused?.value];
    leave = () => true;
    fill(trouble);
    fill(heading, STEPS[step]);
    fill(steps, STEPS.map((label, nth) => h('li', { 'aria-current': nth === step ? 'step' : undefined, class: nth < step ? 'done' : '' }, label)));
    fill(body, [configure, labels, administrators, users, review][step]());
    fill(next, step === STEPS.length - 1 ? 'Create key' : 'Next');
    back.hidden = step === 0;
    if (entered) heading.focus();
    else if (name) /** @type {HTMLElement | null} */ (body.querySelector(`[name="${name}"][value="${value}"]`))?.focus();
  }

  async function finish() {
    next.disabled = true;
    fill(trouble);
    try {
      const asked = input();
      const { KeyMetadata: key } = await kms(region, 'CreateKey', asked);
      const named = { AliasName: alias(), TargetKeyId: key.KeyId };
      try {
        await kms(region, 'CreateAlias', named);
        tell(`Created ${alias()}`, { line: lines(region, 'CreateKey', asked) });
      } catch (error) {
        if (!(error instanceof Refusal)) throw error;
        tell(`The key was created, but creating its alias failed: ${error.message}`, { bad: true, line: lines(region, 'CreateAlias', named) });
      }
      location.hash = `#/keys/${region}/${key.AWSAccountId}/${key.KeyId}`;
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(trouble, error.unknown ? `${error.message} The key may have been created. Check the list of keys before you retry.` : error.message);
    } finally {
      next.disabled = false;
    }
  }

  form.addEventListener('submit', (event) => {
    event.preventDefault();
    if (step < STEPS.length - 1) go(step + 1);
    else finish();
  });
  fill(main, h('p', { class: 'back' }, h('a', { href: `#/keys/${region}` }, `Keys in ${region}`)),
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Create key')), h('div', { class: 'making' }, steps, form));
  draw(false);
}
