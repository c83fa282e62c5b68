// May somebody do something, and why: asked of the Region itself, with the policies, identities and grants it has.

import { command, fill, h } from './dom.js';
import { inWords } from './policy.js';
import { Refusal, act, quoted, show, whoAmI } from './server.js';

/** @param {any} told */
const place = (told) => `Statement ${told.number} of the ${told.policy}${told.sid ? `, “${told.sid}”` : ''}`;

/** @param {any} told */
function statement(told) {
  const { who, what, when } = inWords(told.statement ?? {});
  const whom = told.policy === 'key policy' ? `${who}: ` : '';
  const verb = told.effect === 'Allow' ? 'Allows' : 'Denies';
  return h('li', { class: told.applies ? verb.toLowerCase() : 'idle' }, h('b', null, place(told)),
    h('p', null, `${verb} ${whom}${what}`, when ? h('span', { class: 'soft' }, ` if ${when}`) : null),
    told.applies ? null : h('p', { class: 'soft' }, `Does not apply: ${told.why_not}`));
}

/** @param {any} told */
const decision = (told) => h('section', { class: 'decision' },
  h('h3', null, told.action, ' on ', h('code', null, told.resource)),
  h('p', { class: told.allowed ? 'good' : 'trouble' }, told.allowed ? 'Allowed' : `Not allowed: ${told.reason}`),
  told.grant ? h('p', null, 'Allowed by the grant ', h('b', null, told.grant.name ?? told.grant.id), `, for ${told.grant.operations.join(', ')}`) : null,
  h('ul', { class: 'statements' }, told.statements.map(statement)));

/**
 * What decided, and what would have allowed it.
 * @param {any} why
 */
export const explanation = (why) => h('div', { class: 'why' },
  why.advice.length ? [h('h3', null, 'How to allow this request'), h('ul', { class: 'advice' }, why.advice.map((/** @type {string} */ line) => h('li', null, line)))] : null,
  why.decisions.map(decision));

/** @param {any} told */
function verdict(told) {
  const [state, words] = told.allowed === null ? ['open', 'Not evaluated'] : told.allowed ? ['good', 'Allowed'] : ['bad', 'Denied'];
  const also = told.allowed === null ? 'The request fails before authorization is checked: ' : told.allowed && told.message ? 'The request is authorized, but fails for another reason: ' : '';
  return [h('p', { class: `verdict ${state}` }, words), told.message ? h('p', null, also, told.message) : null, explanation(told)];
}

/**
 * Lines such as team=payments.
 * @param {string} text
 * @returns {[string, string][]}
 */
const pairs = (text) => text.split('\n').map((line) => line.trim()).filter(Boolean).map((line) => {
  const at = line.indexOf('=');
  if (at < 1) throw new Refusal(`“${line}” is not a valid pair. Use the form name=value.`);
  return [line.slice(0, at), line.slice(at + 1)];
});

/**
 * @param {HTMLElement} main
 * @param {{ regions: string[] }} frame
 * @param {string} region
 * @param {string[]} asked principal, operation and key
 */
export async function whatIfView(main, frame, region, [principal = '', operation = '', key = '']) {
  const input = (/** @type {string} */ value, /** @type {Record<string, any>} */ more) => h('input', { value, spellcheck: false, autocomplete: 'off', ...more });
  const lines = (/** @type {string} */ placeholder) => h('textarea', { rows: 2, spellcheck: false, class: 'code', placeholder });
  const where = h('select', null, frame.regions.map((name) => h('option', { selected: name === region }, name)));
  const who = input(principal, { required: true, list: 'people' });
  const what = input(operation, { required: true, list: 'operations', placeholder: 'Encrypt' });
  const which = input(key, { placeholder: 'Key ID, ARN or alias' });
  const context = lines('team=payments');
  const conditions = lines('aws:SourceIp=192.0.2.1');
  const answer = h('div', { role: 'status', class: 'answer' });
  const choices = (/** @type {string} */ id) => h('datalist', { id });
  const [people, operations] = [choices('people'), choices('operations')];
  const field = (/** @type {string} */ label, /** @type {HTMLElement} */ element) => h('label', null, label, element);

  async function look() {
    try {
      const [given, wanted] = [pairs(context.value), pairs(conditions.value)];
      /** @type {Record<string, string[]>} */
      const values = {};
      for (const [name, value] of wanted) (values[name] ??= []).push(value);
      const question = {
        principal: who.value.trim(), operation: what.value.trim(), key: which.value.trim() || null,
        encryption_context: Object.fromEntries(given), conditions: values,
      };
      const told = await act('explain', { region: where.value, question });
      const words = [question.principal, question.operation, question.key ?? '', `--region=${where.value}`,
        ...given.map((pair) => `--encryption-context=${pair.join('=')}`), ...wanted.map((pair) => `--condition=${pair.join('=')}`)];
      fill(answer, verdict(told), command(`keyrum policy explain ${words.filter(Boolean).map(quoted).join(' ')}`));
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(answer, h('p', { class: 'trouble' }, error.message));
    }
  }

  const form = h('form', {
    class: 'card question',
    onsubmit: (/** @type {Event} */ event) => {
      event.preventDefault();
      look();
    },
  }, field('Region', where), field('Principal', who), field('Operation', what), field('Key', which),
  field('Encryption context', context), field('Condition keys', conditions), people, operations,
  h('div', { class: 'end' }, h('button', { type: 'submit', class: 'main' }, 'Evaluate')));
  fill(main, h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'What if')),
    h('p', { class: 'soft lead' }, 'Check whether a principal is allowed to call an operation, and why. Keyrum evaluates the request as a dry run and changes nothing.'),
    h('div', { class: 'asking' }, form, answer));
  const offer = (/** @type {Element} */ list, /** @type {string[]} */ names) => fill(list, names.map((value) => h('option', { value })));
  const [known, named] = await Promise.all([show('people').catch(() => ({ people: [] })), show('operations')]);
  offer(people, known.people);
  offer(operations, named.operations);
  if (principal && operation) await look();
  else if (!who.value) who.value = (await whoAmI(region).catch(() => ({ Arn: '' }))).Arn;
}
