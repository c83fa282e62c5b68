// The frame around the views: routing, navigation and the Region selector.

import { updateBanners } from './banners.js';
import { callsView } from './calls.js';
import { clusterView } from './cluster.js';
import { byId, fill, h } from './dom.js';
import { failoverView } from './failover.js';
import { familiesView } from './families.js';
import { startIdentity } from './identity.js';
import { keyView } from './key.js';
import { keysView } from './keys.js';
import { regionOptions, startRegion, usableRegions } from './regions.js';
import { address, currentAddress } from './route.js';
import { hasOperatorToken, mayAct, setOperatorToken } from './server.js';
import { cluster, connect, invalidate, regionNames, subscribe } from './store.js';
import { storesView } from './stores.js';
import { whatIfView } from './whatif.js';
import { field, notify } from './widgets.js';
import { wizardView } from './wizard.js';

/** @import { Route } from './route.js' */

/** Each view, its entry in the navigation, and whether its address names a Region. @type {Record<string, [(main: HTMLElement, route: Route) => void, string, boolean]>} */
const VIEWS = {
  cluster: [clusterView, 'cluster', false],
  calls: [callsView, 'calls', false],
  keys: [(main, route) => (route.path.length >= 2 ? keyView : keysView)(main, route), 'keys', true],
  create: [wizardView, 'keys', true],
  stores: [storesView, 'stores', true],
  families: [familiesView, 'families', true],
  failover: [failoverView, 'failover', false],
  'what-if': [whatIfView, 'what-if', true],
};

/** The local storage item that holds the Region that was chosen last. */
const REGION = 'keyrum-region';

const selector = /** @type {HTMLSelectElement} */ (byId('region'));

/** Returns the Region of the address, or else the one that was chosen last. */
function currentRegion() {
  const saved = localStorage.getItem(REGION) ?? '';
  return currentAddress().region || (regionNames().includes(saved) ? saved : regionNames()[0] ?? '');
}

let offered = '';

function updateSelector() {
  const region = currentRegion();
  const names = [...new Set([...usableRegions(), region])];
  const current = JSON.stringify([names, regionNames()]);
  if (offered !== current) fill(selector, regionOptions(names));
  offered = current;
  selector.value = region;
}

/** Returns why no view can be shown, or an empty string. */
function obstacle() {
  if (cluster.error?.code === '401') return 'token';
  if (!cluster.regions.length) return 'connecting';
  if (regionNames().includes(currentRegion())) return '';
  return cluster.startable.includes(currentRegion()) ? 'unstarted' : 'region';
}

/** @param {string} title @param {string} text */
const message = (title, text) => [h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, title)), h('p', null, text)];

function operatorForm() {
  const token = h('input', { type: 'password', required: true, autocomplete: 'off' });
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    setOperatorToken(token.value.replace(/[^ -~]/g, ''));
    connect();
  };
  return h('form', { class: 'card wizard', onsubmit }, h('h1', { tabIndex: -1 }, 'Operator token required'), h('p', null, cluster.error?.message),
    hasOperatorToken() && h('p', { class: 'trouble', role: 'alert' }, 'The token that you entered was rejected.'),
    h('div', { class: 'step' }, field('Operator token', token, 'The browser keeps the token until you close this tab')),
    h('div', { class: 'end' }, h('button', { type: 'submit', class: 'main' }, 'Open')));
}

let view = new AbortController();
let shownObstacle = '';

/** Closes the current view, and opens the one that the address names. */
function open() {
  view.abort();
  view = new AbortController();
  shownObstacle = obstacle();
  const { view: name, region: named, path, parameters } = currentAddress();
  const [render, section, isRegional] = Object.hasOwn(VIEWS, name) ? VIEWS[name] : [];
  const region = currentRegion();
  for (const link of document.querySelectorAll('.top nav a')) link.ariaCurrent = link.getAttribute('href') === `#/${section}` ? 'page' : null;
  updateSelector();
  const element = h('div', { class: 'view' });
  fill(byId('main'), element);
  if (shownObstacle === 'token') {
    fill(element, operatorForm());
  } else if (shownObstacle === 'connecting') {
    fill(element, message('Keyrum', 'Connecting…'));
  } else if (shownObstacle === 'unstarted') {
    // Choosing a Region does not start it, because the arrow keys choose every Region that they pass.
    fill(element, message(`${region} has not started`, 'This Region starts when a request first names it, and then stays in the cluster.'),
      h('p', { class: 'start' }, h('button', { type: 'button', class: 'main', onclick: () => startRegion(region) }, `Start ${region}`)));
  } else if (shownObstacle === 'region') {
    fill(element, message('Region not running', `This cluster has no running Region ${region}. Choose another Region at the top of the page.`));
  } else if (!render) {
    fill(element, message('Page not found', 'The console has no page at this address.'));
  } else {
    if (isRegional && !named) history.replaceState(null, '', address([name, region], Object.fromEntries(parameters)));
    if (isRegional) localStorage.setItem(REGION, region);
    render(element, { region, path, parameters, signal: view.signal });
  }
  document.title = `${element.querySelector('h1')?.textContent} · Keyrum`;
}

selector.addEventListener('change', () => {
  const { view: name, region, path, parameters } = currentAddress();
  localStorage.setItem(REGION, selector.value);
  if (!region) {
    if (!regionNames().includes(selector.value)) location.hash = address(['keys', selector.value]);
    return;
  }
  // Only a multi-Region key can exist in the other Region, and a key store cannot.
  const keepsPath = name === 'what-if' || (name === 'keys' && path[1]?.startsWith('mrk-'));
  parameters.delete('from');
  location.hash = address([name, selector.value, ...(keepsPath ? path : [])], Object.fromEntries(parameters));
});

/** The scroll position at which each address was left. @type {Map<string, number>} */
const positions = new Map();
history.scrollRestoration = 'manual';

/** Scrolls to a position, and again as the view grows, until it is reached or the user acts. @param {number} top */
function restorePosition(top) {
  const observer = new ResizeObserver(() => {
    scrollTo(0, top);
    if (scrollY >= top - 1) observer.disconnect();
  });
  scrollTo(0, top);
  if (top > 0) observer.observe(document.body);
  for (const event of ['wheel', 'pointerdown', 'keydown']) addEventListener(event, () => observer.disconnect(), { signal: view.signal });
  view.signal.addEventListener('abort', () => observer.disconnect());
}

addEventListener('hashchange', ({ oldURL }) => {
  positions.set(oldURL, scrollY);
  // The arrow keys change a closed selector, so it must keep the focus.
  const keepsFocus = document.activeElement === selector;
  open();
  restorePosition(positions.get(location.href) ?? 0);
  if (!keepsFocus) /** @type {HTMLElement | null} */ (byId('main').querySelector('[data-start]') ?? byId('main').querySelector('h1'))?.focus({ preventScroll: true });
});
byId('skip').addEventListener('click', (event) => {
  // Following the link would replace the view's address.
  event.preventDefault();
  byId('main').focus();
});
addEventListener('unhandledrejection', (event) => notify(`Unexpected error in the console: ${event.reason?.message ?? event.reason}`, { bad: true }));
document.body.classList.toggle('looks', !mayAct);

startIdentity(invalidate);
subscribe(() => {
  updateBanners();
  if (document.activeElement !== selector) updateSelector();
  if (obstacle() !== shownObstacle) open();
});
connect();
