// The frame: which view is shown, whether the server answers, and who its calls are from.

import { ask, field } from './actions.js';
import { callsView } from './calls.js';
import { clusterView } from './cluster.js';
import { byId, fill, h, say, tell } from './dom.js';
import { keyView } from './key.js';
import { keysView } from './keys.js';
import { familiesView } from './families.js';
import { Refusal, identity, mayAct, onAnswer, show, showOperator, whoAmI } from './server.js';
import { storesView } from './stores.js';
import { whatIfView } from './whatif.js';
import { wizardView } from './wizard.js';

const main = byId('main');
const connection = byId('connection');

/** The account that the identity belongs to, once it is known. @type {Promise<string> | undefined} */
let account;

const frame = {
  /** @type {string[]} */
  regions: [],

  /** Looks which Regions there are. */
  async look() {
    frame.regions = (await show('cluster')).regions.map((/** @type {{ name: string }} */ region) => region.name);
  },

  account() {
    account ??= whoAmI(frame.regions[0]).then((me) => {
      byId('identity').title = me.Arn;
      return me.Account;
    }).catch((error) => {
      account = undefined;
      throw error;
    });
    return account;
  },
};

onAnswer((answers) => {
  connection.className = answers ? '' : 'away';
  say(connection, answers ? 'Connected' : 'Keyrum is not responding');
});

/** Ends the view that is shown. */
let end = () => {};
let shown = '';

/** Views that belong to another one's place. @type {Record<string, string>} */
const PLACES = { create: 'keys', stores: 'keys' };

async function route() {
  const [view = 'cluster', region, ...rest] = location.hash.replace(/^#\/?/, '').split('/').filter(Boolean).map(decodeURIComponent);
  const place = location.hash;
  shown = place;
  end();
  end = () => {};
  for (const link of document.querySelectorAll('.top nav a')) {
    const own = link.getAttribute('href') === `#/${PLACES[view] ?? view}`;
    if (own) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
  // A view of its own for each place, so that one that is still being filled cannot reach into the next.
  const own = h('div', { class: 'view' });
  const follow = (/** @type {() => void} */ ends) => {
    if (shown === place) end = ends;
    else ends();
  };
  fill(main, own);
  try {
    await frame.look();
    if (shown !== place) return;
    if (view === 'cluster') {
      end = clusterView(own);
    } else {
      const chosen = frame.regions.includes(region) ? region : frame.regions[0];
      if (view === 'calls') follow(callsView(own, frame));
      else if (view === 'what-if') await whatIfView(own, frame, chosen, rest);
      else if (view === 'create') await wizardView(own, frame, chosen, rest[0]);
      else if (view === 'stores') follow(await storesView(own, frame, chosen));
      else if (view === 'families') follow(await familiesView(own, frame, chosen));
      else if (rest.length === 2) await keyView(own, frame, chosen, rest[0], rest[1]);
      else await keysView(own, frame, chosen);
    }
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    if (shown !== place) return;
    if (error.code === '401') fill(own, operatorForm(error.message));
    else fill(own, h('h1', { tabIndex: -1 }, 'Cannot load this page'), h('p', { class: 'trouble' }, error.message),
      h('button', { type: 'button', onclick: route }, 'Try again'));
  }
}

/** @param {string} why */
function operatorForm(why) {
  const token = h('input', { type: 'password', required: true, autocomplete: 'off' });
  return h('form', {
    class: 'card wizard', onsubmit: (/** @type {Event} */ event) => {
      event.preventDefault();
      showOperator(token.value);
      route();
    },
  }, h('h1', { tabIndex: -1 }, 'Operator token required'), h('p', null, why),
  h('div', { class: 'step' }, field('Operator token', token, 'The browser keeps the token until you close this tab')), h('div', { class: 'end' }, h('button', { type: 'submit', class: 'main' }, 'Open')));
}

const named = () => say(byId('identity'), `Acting as ${identity.accessKey}`);

byId('identity').addEventListener('click', () => {
  const key = h('input', { required: true, value: identity.accessKey, spellcheck: false, autocomplete: 'off' });
  const secret = h('input', { type: 'password', value: identity.secret, autocomplete: 'off' });
  const session = h('input', { value: identity.session, spellcheck: false, autocomplete: 'off' });
  ask({
    title: 'Choose an identity', verb: 'Use',
    words: 'The console signs its KMS requests with these credentials, and Keyrum authorizes them like any other request. A 12-digit access key ID stands for the root user of that account.',
    body: [field('Access key ID', key), field('Secret access key', secret), field('Session token', session, 'Only for temporary credentials')],
    line: () => 'aws sts get-caller-identity',
    run: async () => {
      const before = { ...identity };
      Object.assign(identity, { accessKey: key.value.trim(), secret: secret.value, session: session.value.trim() });
      account = undefined;
      try {
        await frame.look();
        await frame.account();
      } catch (error) {
        Object.assign(identity, before);
        throw error;
      }
      named();
      return `Now calling as ${byId('identity').title}`;
    },
    then: route,
  });
});

addEventListener('hashchange', async () => {
  await route();
  /** @type {HTMLElement | null} */ (main.querySelector('h1'))?.focus({ preventScroll: true });
});
addEventListener('unhandledrejection', (event) => tell(`Unexpected error in the console: ${event.reason?.message ?? event.reason}`, { bad: true }));
document.body.classList.toggle('looks', !mayAct);
named();
route();
