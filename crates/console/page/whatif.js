// The What if page: the Region evaluates a request with its current policies, identities and grants, without executing it.

import { keyrumDataCommand } from './commands.js';
import { requestText, withoutSecrets } from './denials.js';
import { fill, h, redraw } from './dom.js';
import { inWords } from './policy.js';
import { address } from './route.js';
import { RequestError, act, requestError, show, whoAmI } from './server.js';
import { watch } from './store.js';
import { commandBox, field, queryError } from './widgets.js';

/** @import { Route } from './route.js' */

/** The condition key that names the role of a session if the cluster does not know that role. */
const UNDECLARED_ROLE = 'keyrum:undeclaredrole';

/** @param {any} weighed */
function statement(weighed) {
  const { who, what, when } = inWords(weighed.statement ?? {});
  const verb = weighed.effect === 'Allow' ? 'Allows' : 'Denies';
  return h('li', { class: weighed.applies ? verb.toLowerCase() : 'idle' },
    h('b', null, `Statement ${weighed.number} of the ${weighed.policy}${weighed.sid ? `, “${weighed.sid}”` : ''}`),
    h('p', null, `${verb} ${weighed.policy === 'key policy' ? `${who}: ` : ''}${what}`, when ? h('span', { class: 'soft' }, ` if ${when}`) : null),
    weighed.applies ? null : h('p', { class: 'soft' }, `Does not apply: ${weighed.why_not}`));
}

/** @param {any} decided */
const decision = (decided) => h('div', { class: 'decision' },
  h('h2', null, decided.action, ' on ', h('code', null, decided.resource)),
  h('p', { class: decided.allowed ? 'good' : 'trouble' }, decided.allowed ? 'Allowed' : `Not allowed: ${decided.reason}`),
  decided.grant ? h('p', null, 'Allowed by the grant ', h('b', null, decided.grant.name ?? decided.grant.id), `, for ${decided.grant.operations.join(', ')}`) : null,
  h('ul', { class: 'statements' }, decided.statements.map(statement)));

/**
 * Returns what decided a request, and what would allow it.
 * @param {any} why
 */
export const explanation = (why) => h('div', { class: 'why' },
  why.advice.length ? [h('h2', null, 'How to allow this request'), h('ul', { class: 'advice' }, why.advice.map((/** @type {string} */ line) => h('li', null, line)))] : null,
  why.decisions.map(decision));

/** @param {any} result */
function verdict(result) {
  const [colour, word] = result.allowed === null ? ['pending', 'Not evaluated'] : result.allowed ? ['good', 'Allowed'] : ['bad', 'Denied'];
  const prefix = result.allowed === null ? 'The request fails before authorization is checked: ' : result.allowed ? 'The request is authorized, but fails for another reason: ' : '';
  return [h('p', { class: `verdict ${colour}` }, word), result.message ? h('p', null, prefix, result.message) : null,
    ...(result.not_evaluated ?? []).map((/** @type {string} */ line) => h('p', { class: 'soft' }, `Not evaluated: ${line}`)),
    explanation(result)];
}

/**
 * Parses lines such as team=payments. Spaces are part of the value, as they are for KMS.
 * @param {string} text
 * @returns {[string, string][]}
 */
export const pairs = (text) => text.split('\n').filter((line) => line.trim()).map((line) => {
  const at = line.indexOf('=');
  if (at < 1) throw new RequestError(`“${line}” is not a valid pair. Use the form name=value.`);
  return [line.slice(0, at), line.slice(at + 1)];
});

/** @param {string} text @returns {Record<string, any>} */
function parseRequest(text) {
  try {
    const request = JSON.parse(text.trim() || '{}');
    if (request?.constructor === Object) return request;
  } catch {
    // Reported below.
  }
  throw new RequestError('The other request parameters must be a JSON object, such as {"KeySpec": "AES_256"}.');
}

/**
 * Evaluates a question. A role that does not exist is evaluated as an undeclared one, for which `added` has the condition.
 * @param {string} region
 * @param {{ principal: string, conditions: Record<string, string[]> }} question
 * @param {AbortSignal} signal
 */
async function explain(region, question, signal) {
  const { principal, conditions } = question;
  const mayBeUndeclared = /^arn:[\w-]+:iam::\d{12}:role\//.test(principal) && !(UNDECLARED_ROLE in conditions);
  const isUndeclared = mayBeUndeclared && (await show('principal', { region, name: principal }, signal)).problem;
  const sent = isUndeclared ? { ...question, conditions: { ...conditions, [UNDECLARED_ROLE]: [principal] } } : question;
  return { explained: await act('explain', { region, question: sent }, signal), added: isUndeclared ? [[UNDECLARED_ROLE, principal]] : [] };
}

const CHANGED = 'The request has changed. Choose Evaluate to check it.';

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function whatIfView(main, { region, path: [principal = '', operation = '', key = ''], parameters, signal }) {
  const input = (/** @type {string} */ value, /** @type {object} */ properties) => h('input', { value, spellcheck: false, autocomplete: 'off', ...properties });
  const lines = (/** @type {string} */ name, /** @type {string} */ placeholder) => {
    const value = parameters.get(name) ?? '';
    return h('textarea', { rows: Math.min(6, Math.max(2, value.split('\n').length + 1)), spellcheck: false, class: 'code', placeholder, value });
  };
  const who = input(principal, { required: true, list: 'people' });
  const what = input(operation, { required: true, list: 'operations', placeholder: 'Encrypt' });
  const which = input(key, { placeholder: 'Key ID, ARN or alias' });
  const via = input(parameters.get('via') ?? '', { placeholder: 's3' });
  const source = input(parameters.get('source') ?? '', { placeholder: 'arn:aws:sns:us-east-1:111122223333:alarms' });
  const [context, conditions, other] = [lines('context', 'team=payments'), lines('conditions', 'aws:SourceIp=192.0.2.1'), lines('request', '{"KeySpec": "AES_256"}')];
  const answer = h('div', { role: 'status', class: 'answer' });
  const [people, operations] = ['people', 'operations'].map((id) => h('datalist', { id }));
  let running = new AbortController();

  /** Evaluates the form now and after every write to the Region. @param {boolean} isSubmitted */
  function evaluate(isSubmitted) {
    running.abort();
    running = new AbortController();
    const [given, wanted, request] = [pairs(context.value), pairs(conditions.value), parseRequest(other.value)];
    const operands = [who.value.trim(), what.value.trim(), which.value.trim()];
    const [service, sourceArn] = [via.value.trim(), source.value.trim()];
    const here = address(['what-if', region, ...operands], {
      via: service, source: sourceArn, context: context.value, conditions: conditions.value, omitted: parameters.get('omitted') ?? '',
      request: requestText(withoutSecrets(request)),
    });
    if (isSubmitted && here !== location.hash) history.pushState(null, '', here);
    const question = {
      principal: operands[0], operation: operands[1], key: operands[2] || null, request, encryption_context: Object.fromEntries(given),
      via_service: service || null, source_arn: sourceArn || null,
      conditions: Object.fromEntries(wanted.map(([name]) => [name, wanted.filter(([same]) => same === name).map(([, value]) => value)])),
    };
    const command = (/** @type {string[][]} */ added) => keyrumDataCommand('policy explain', operands.filter(Boolean), [
      `--region=${region}`, ...given.map((pair) => `--encryption-context=${pair.join('=')}`), ...[...wanted, ...added].map((pair) => `--condition=${pair.join('=')}`),
      ...(service ? [`--via-service=${service}`] : []), ...(sourceArn ? [`--source-arn=${sourceArn}`] : []),
      ...(requestText(request) ? [`--request=${requestText(request)}`] : []),
    ]);
    fill(answer, h('p', { class: 'soft' }, 'Evaluating…'));
    watch({ regions: [region], needsQuorum: true, load: (abort) => explain(region, question, abort) }, (result) => {
      const { explained, added = [] } = result.value ?? {};
      redraw(answer, queryError(result), explained && [...verdict(explained),
        added.length > 0 && h('p', { class: 'note' }, 'This role does not exist. It was evaluated as an undeclared role, so only the key policy and grants restrict it.'),
        commandBox(command(added))]);
    }, AbortSignal.any([signal, running.signal]));
  }

  const tryToEvaluate = (/** @type {boolean} */ isSubmitted) => {
    try {
      evaluate(isSubmitted);
    } catch (error) {
      fill(answer, h('p', { class: 'trouble' }, requestError(error).message));
    }
  };
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    tryToEvaluate(true);
  };
  // A verdict must not stay next to a request that it was not given for.
  const oninput = () => {
    running.abort();
    if (answer.firstChild && answer.textContent !== CHANGED) fill(answer, h('p', { class: 'soft' }, CHANGED));
  };
  fill(main, h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'What if')),
    h('p', { class: 'soft lead' }, `Check whether a principal is allowed to call an operation in ${region}, and why. Keyrum evaluates the request as a dry run and changes nothing.`),
    parameters.has('omitted') && h('p', { class: 'note' }, `The original request also had ${parameters.get('omitted')}, which Keyrum does not record. Add it to the other request parameters if it matters.`),
    h('div', { class: 'asking' }, h('form', { class: 'card question', onsubmit, oninput },
      field('Principal', who, 'A name such as app or role/app, an ARN, or a service such as sns.amazonaws.com'), field('Operation', what), field('Key', which),
      field('Through a service', via), field('Source ARN', source, 'The resource for which a service makes the call'),
      field('Encryption context', context, 'One name=value pair per line'),
      field('Condition keys', conditions, 'One name=value pair per line'), field('Other request parameters', other, 'A JSON object'), people, operations,
      h('div', { class: 'end' }, h('button', { type: 'submit', class: 'main' }, 'Evaluate'))), answer));

  for (const [list, view] of /** @type {const} */ ([[people, 'people'], [operations, 'operations']])) {
    watch({ regions: view === 'people' ? [region] : [], needsQuorum: true, load: (abort) => show(view, { region }, abort) }, ({ value }) => {
      fill(list, (value?.[view] ?? []).map((/** @type {string} */ name) => h('option', { value: name })));
    }, signal);
  }
  if (principal && operation) tryToEvaluate(false);
  if (principal) return;
  whoAmI(region).then(({ Arn }) => {
    if (who.value) return;
    who.value = Arn;
    if (operation) tryToEvaluate(false);
  }, requestError);
}
