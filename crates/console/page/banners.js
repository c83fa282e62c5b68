// The connection indicator, and the banners that every page shows for a Region that cannot serve requests or has lost writes.

import { byId, h, redraw, setText } from './dom.js';
import { holds, outages } from './faults.js';
import { leaderOf, quorumLoss } from './health.js';
import { cluster, isCutOff } from './store.js';

/** Returns each reason why two Regions exchange no messages. Both report the same one. */
function divergences() {
  const channels = cluster.regions.flatMap((region) => leaderOf(region)?.status?.channels ?? []);
  return [...new Set(channels.flatMap(({ broken }) => broken ?? []))];
}

/** Returns each banner's colour, headline and explanation. */
function banners() {
  if (cluster.error) return cluster.error.code === '401' ? [] : [['bad', 'Keyrum is not responding.', 'This page may be out of date. The console reconnects automatically.']];
  return [
    ...cluster.regions.flatMap((region) => {
      const loss = quorumLoss(region);
      return loss ? [['bad', `${region.name} has no quorum:`, `${loss}. Writes and linearizable reads there fail, and its data on this page may be out of date.`]] : [];
    }),
    ...divergences().map((reason) => ['bad', 'A Region has lost writes:', `${reason}.`]),
    ...cluster.regions.filter(isCutOff).map(({ name }) => ['bad', `${name} is cut off from its clients.`, 'KMS requests to it fail or time out, including the console’s own.']),
    ...outages().map((region) => ['bad', `${region} has an injected outage.`, 'Its clients’ KMS requests fail. The console’s own requests are exempt, except Encrypt and Decrypt.']),
    ...(holds().length ? [['pending', 'A hold is active.', 'Transient states such as Creating and Updating last until you step or release it.']] : []),
  ];
}

let shown = '';

export function updateBanners() {
  const isDown = Boolean(cluster.error) && cluster.error?.code !== '401';
  byId('connection').className = isDown ? 'away' : '';
  setText(byId('connection'), isDown ? 'Disconnected' : cluster.now ? 'Connected' : '');
  const current = banners();
  if (shown === JSON.stringify(current)) return;
  shown = JSON.stringify(current);
  redraw(byId('banners'), current.map(([colour, headline, text]) => h('p', { class: `banner ${colour}` }, h('b', null, headline), ` ${text} `,
    !cluster.error && h('a', { href: '#/cluster' }, 'View the nodes and faults'))));
}
