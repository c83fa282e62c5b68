// The identity that signs the console's KMS requests. Its access key ID survives a reload, and its secrets do not.

import { aws } from './commands.js';
import { openDialog } from './dialog.js';
import { byId, h, setText } from './dom.js';
import { PUBLIC_SECRET, identity, whoAmI } from './server.js';
import { regionNames, unavailable } from './store.js';
import { field } from './widgets.js';

/** The session storage item that holds the access key ID, and whether a secret belongs to it. */
const SAVED = 'keyrum-identity';

const button = byId('identity');

const showIdentity = () => setText(button, `Acting as ${identity.accessKey}`);

/**
 * @param {() => void} onChange
 * @param {string} [forgotten] an access key ID whose secret was lost in a reload
 */
function choose(onChange, forgotten) {
  const key = h('input', { required: true, value: forgotten ?? identity.accessKey, spellcheck: false, autocomplete: 'off' });
  const secret = h('input', { type: 'password', value: forgotten ? '' : identity.secret, autocomplete: 'off' });
  const session = h('input', { type: 'password', value: identity.session, autocomplete: 'off' });
  const region = () => regionNames().find((name) => !unavailable(name)) ?? regionNames()[0] ?? 'us-east-1';
  const entered = () => ({ accessKey: key.value.trim(), secret: secret.value || PUBLIC_SECRET, session: session.value.trim() });
  openDialog({
    title: 'Choose an identity', verb: 'Use',
    words: forgotten ? `The console does not store secrets. Enter the secret access key again, or cancel to act as ${identity.accessKey}.`
      : 'The console signs its KMS requests with these credentials, and Keyrum authorizes them like any other request. A 12-digit access key ID stands for the root user of that account.',
    body: [field('Access key ID', key), field('Secret access key', secret), field('Session token', session, 'Only for temporary credentials')],
    command: () => aws(region(), 'sts get-caller-identity', entered()),
    run: async () => {
      const chosen = entered();
      const { Arn } = await whoAmI(region(), chosen);
      Object.assign(identity, chosen);
      sessionStorage.setItem(SAVED, JSON.stringify({ accessKey: chosen.accessKey, hasSecret: chosen.secret !== PUBLIC_SECRET || chosen.session !== '' }));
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
    choose(onChange, saved.accessKey);
  } else if (saved) {
    identity.accessKey = saved.accessKey;
  }
  showIdentity();
  button.addEventListener('click', () => choose(onChange));
}
