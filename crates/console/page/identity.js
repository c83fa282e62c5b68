// The identity that signs the console's KMS requests. Its access key ID and role survive a reload, and its secrets do not.

import { aws, keyrumCommand, quoted } from './commands.js';
import { openDialog } from './dialog.js';
import { byId, fill, h, setText } from './dom.js';
import { PUBLIC_SECRET, hasSecret, identity, requestError, show, whoAmI } from './server.js';
import { regionNames, unavailable } from './store.js';
import { field } from './widgets.js';

/** @import { Identity } from './server.js' */

/** The session storage item that holds the role and the access key ID, and whether a secret belongs to that. */
const SAVED = 'keyrum-identity';

const button = byId('identity');

/** Returns a role's name without its IAM path. @param {string} arn */
const roleName = (arn) => `role/${arn.split('/').at(-1)}`;

const showIdentity = () => setText(button, `Acting as ${identity.role ? roleName(identity.role) : identity.accessKey}`);

/**
 * Returns a field that offers the cluster's roles, grouped by account.
 * @param {string} [chosen] stays on offer even if the role has been deleted
 */
function rolePicker(chosen = '') {
  const select = h('select');
  const hint = h('small', null, 'A test cluster needs no credentials for a role. If you enter a user’s secret below, that user assumes the role');
  const offer = (/** @type {string[]} */ arns, /** @type {string} */ selected) => {
    const roles = [...new Set([...arns, chosen])].filter((arn) => arn.split(':')[5]?.startsWith('role/'));
    roles.sort((one, other) => roleName(one).localeCompare(roleName(other)));
    const accountOf = (/** @type {string} */ arn) => arn.split(':')[4];
    const groups = [...new Set(roles.map(accountOf))].sort().map((account) => h('optgroup', { label: `Account ${account}` },
      roles.filter((arn) => accountOf(arn) === account).map((arn) => h('option', { value: arn }, roleName(arn)))));
    fill(select, h('option', { value: '' }, 'No role'), groups).value = selected;
  };
  offer([], chosen);
  show('people').then(({ people }) => {
    offer(people, select.value);
    if (select.length === 1) setText(hint, 'This cluster has no roles. Create one with “aws iam create-role”, or start the cluster with a seed file that has roles');
  }, (error) => setText(hint, requestError(error).message));
  return { select, element: h('label', null, 'Role', select, hint) };
}

/**
 * Returns the command that prints a session of an identity's role, or else the identity's ARN.
 * @param {string} region
 * @param {Identity} signer
 */
function commandFor(region, { role, ...own }) {
  if (!role) return aws(region, 'sts get-caller-identity', own);
  return hasSecret(own) ? aws(region, `sts assume-role --role-arn ${quoted(role)} --role-session-name console`, own)
    : keyrumCommand('identity', 'create-session', role, '--session-name', 'console');
}

/**
 * @param {() => void} onChange
 * @param {{ accessKey: string, role?: string }} [forgotten] an identity whose secret was lost in a reload
 */
function choose(onChange, forgotten) {
  const roles = rolePicker((forgotten ?? identity).role);
  const key = h('input', { required: true, value: (forgotten ?? identity).accessKey, spellcheck: false, autocomplete: 'off' });
  const secret = h('input', { type: 'password', value: forgotten ? '' : identity.secret, autocomplete: 'off' });
  const session = h('input', { type: 'password', value: identity.session, autocomplete: 'off' });
  const region = () => regionNames().find((name) => !unavailable(name)) ?? regionNames()[0] ?? 'us-east-1';
  const entered = () => ({ accessKey: key.value.trim(), secret: secret.value || PUBLIC_SECRET, session: session.value.trim(), role: roles.select.value });
  openDialog({
    title: 'Choose an identity', verb: 'Use',
    words: forgotten ? `The console does not store secrets. Enter the secret access key again, or cancel to act as ${identity.accessKey}.`
      : 'The console signs its KMS requests with these credentials, and Keyrum authorizes them like any other request. A 12-digit access key ID stands for the root user of that account.',
    body: [roles.element, field('Access key ID', key), field('Secret access key', secret), field('Session token', session, 'Only for temporary credentials')],
    command: () => commandFor(region(), entered()),
    run: async () => {
      const chosen = entered();
      const { Arn } = await whoAmI(region(), chosen);
      Object.assign(identity, chosen);
      sessionStorage.setItem(SAVED, JSON.stringify({ accessKey: chosen.accessKey, role: chosen.role, hasSecret: hasSecret(chosen) }));
      button.title = Arn;
      showIdentity();
      onChange();
      return `Now calling as ${Arn}`;
    },
  });
}

/**
 * Restores the identity of this tab, and connects the button that changes it.
 * @param {() => void} onChange
 */
export function startIdentity(onChange) {
  const saved = JSON.parse(sessionStorage.getItem(SAVED) ?? 'null');
  if (saved?.hasSecret) {
    sessionStorage.removeItem(SAVED);
    choose(onChange, saved);
  } else if (saved) {
    Object.assign(identity, { accessKey: saved.accessKey, role: saved.role });
  }
  showIdentity();
  button.addEventListener('click', () => choose(onChange));
}
