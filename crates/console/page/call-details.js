// The details of one call on the Calls page: its facts, the cause of its failure, and the explanation of its denial.

import { whatIfAddress } from './denials.js';
import { h } from './dom.js';
import { clock } from './format.js';
import { address } from './route.js';
import { requestError, show } from './server.js';
import { explanation } from './whatif.js';
import { facts } from './widgets.js';

const STALE = 'This call read a state that can lack recent writes. What if evaluates the current state, so its verdict can differ.';

const NO_CAUSE = 'No cause was found. Keyrum searches for the causes of only the last 16 failed calls.';

/**
 * Returns how the node read the state for a call.
 * @param {any} call
 */
export const viewOf = (call) => (call.lag ? 'old state of a lag' : call.read_mode);

/** @param {any} call */
export const isDenied = (call) => call.error === 'AccessDeniedException' && !call.fault;

/** @param {any} call */
export const messageOf = (call) => (call.fault ? `Injected by fault ${call.fault}. ${call.message}` : call.message);

/** Returns the facts about a call that its line omits or shortens. @param {any} call */
export const callFacts = (call) => facts([
  ['Time', clock(call.at_ms, true)], ['Key', call.key], ['Alias', call.alias], ['Destination key', call.destination_key], ['Principal', call.principal],
  ['Role', call.undeclared_role && 'Undeclared role: no IAM policy limits it'], ['Through', call.via_service], ['For', call.source_arn],
  ['Read mode', viewOf(call)], ['User agent', call.agent], ['Error', call.error && [call.error, messageOf(call)].filter(Boolean).join(': ')],
]);

/** Returns a line in which each call that it names links to that call's row. @param {string} line */
const withCallLinks = (line) => line.split(/(\bcall \d+)(?=, )/).map((text, nth) => (
  nth % 2 ? h('a', { href: address(['calls'], { call: text.slice('call '.length) }) }, text) : text));

/**
 * Returns the explanation of a denied call.
 * @param {any} call
 * @param {string[]} advice
 */
const denial = (call, advice) => [
  call.read_mode === 'eventual' && h('p', { class: 'note' }, STALE),
  call.why ? explanation({ ...call.why, advice }) : h('p', { class: 'soft' }, 'No explanation was recorded, because too many calls were denied at the same time.'),
  // Without the recorded request, What if would evaluate a different one.
  call.why?.question && h('a', { class: 'button', href: whatIfAddress(call.region, call.why.question) }, 'Ask what if'),
];

/**
 * Returns why a call has failed. Only a test cluster searches for a cause, by rerunning the call on earlier states.
 * @param {any} call
 */
export async function failureDetails(call) {
  /** @type {{ lines: string[], error?: string }} */
  const { lines, error } = await show('cause', { request_id: call.request_id }).catch((thrown) => ({ lines: [], error: requestError(thrown).message }));
  // The explanation is recorded after the response, and so perhaps after the row was drawn.
  if (isDenied(call)) call.why ??= (await show('calls', { number: call.number })).calls[0]?.why;

  // The lines repeat the advice on a denial, except that which would undo a write.
  const advice = (call.why?.advice ?? []).filter((/** @type {string} */ line) => !lines.length || lines.includes(line));
  const causes = lines.filter((line) => !advice.includes(line));
  return [
    error && h('p', { class: 'trouble' }, error),
    !error && !lines.length && Boolean(call.call) && h('p', { class: 'soft' }, NO_CAUSE),
    causes.length > 0 && h('div', { class: 'why' }, h('h2', null, 'Cause'), h('ul', { class: 'cause' }, causes.map((line) => h('li', null, withCallLinks(line))))),
    ...(isDenied(call) ? denial(call, advice) : []),
  ];
}
