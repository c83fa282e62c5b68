// Derives the role of each node and the health of each Region from the nodes' status reports.

/**
 * @typedef {{ id: number, condition: string, trouble: string | null, status?: Status }} NodeReport
 *
 * @typedef {{ role: string, term: number, leader: number | null, applied: number | null, digest: string, voters?: number[],
 *   keys: number, clock_offset_ms: number, stopped: string | null, mutations_stopped: string | null, channels: Channel[],
 *   voter_sets?: number[][] | null, not_ready?: { cause: string, reason: string } | null }} Status
 *
 * @typedef {{ to: string, waiting: number, delivered: number, oldest_ms: number | null, last_error: string | null,
 *   broken: string | null }} Channel
 *
 * @typedef {{ name: string, nodes: NodeReport[] }} RegionReport
 *
 * A node's Raft role, or the reason why it has none.
 * @typedef {'leader' | 'deposed' | 'follower' | 'candidate' | 'learner' | 'paused' | 'killed' | 'stopped'} Role
 */

/**
 * Counts a Region's voters, and those that are not known to be down. Of a joint configuration, it counts the set that
 * is closer to losing its majority.
 * @param {RegionReport} region
 */
function countVoters({ nodes }) {
  const reports = nodes.flatMap(({ status }) => (status?.voters?.length ? [status] : []));
  const newest = reports.find(({ role }) => role === 'leader') ?? reports[0];
  const sets = newest?.voter_sets ?? [newest?.voters ?? nodes.map(({ id }) => id)];
  const down = nodes.filter(({ condition, status }) => condition !== 'running' || status?.stopped).map(({ id }) => id);
  const counts = sets.map((voters) => ({ all: voters.length, running: voters.filter((id) => !down.includes(id)).length }));
  return counts.reduce((one, other) => (other.running * 2 - other.all < one.running * 2 - one.all ? other : one));
}

/**
 * Returns the leader with the newest term. A leader without a quorum does not count, even before it notices the loss.
 * @param {RegionReport} region
 */
export function leaderOf(region) {
  const { all, running } = countVoters(region);
  if (running * 2 <= all) return undefined;
  const leaders = region.nodes.filter(({ condition, status }) => condition === 'running' && status?.role === 'leader'
    && !status.stopped && status.not_ready?.cause !== 'quorum');
  return leaders.sort((one, other) => (other.status?.term ?? 0) - (one.status?.term ?? 0)).at(0);
}

/**
 * @param {RegionReport} region
 * @param {NodeReport} node
 * @returns {Role}
 */
export function roleOf(region, node) {
  if (node.condition === 'paused' || node.condition === 'killed') return node.condition;
  if (!node.status || node.status.stopped) return 'stopped';
  const role = /** @type {Role} */ (node.status.role);
  return role === 'leader' && leaderOf(region) !== node ? 'deposed' : role;
}

/**
 * Returns why a Region has no quorum, or `undefined` if it has one.
 * @param {RegionReport} region
 */
export function quorumLoss(region) {
  // A ready follower is in contact with a leader, even if the console cannot reach that leader.
  const hasUnseenLeader = region.nodes.some(({ id, condition, status }) => condition === 'running' && !status
    && region.nodes.some((other) => other.status?.leader === id && !other.status.not_ready));
  const { all, running } = countVoters(region);
  if (running * 2 <= all) return `${running} of ${all} voting nodes ${running === 1 ? 'is' : 'are'} running, and a quorum needs ${Math.floor(all / 2) + 1}`;
  return leaderOf(region) || hasUnseenLeader ? undefined : 'no leader is in contact with a majority of the nodes';
}

/**
 * Returns how far a Region's clock is behind the one that was advanced furthest. A Region without a leader gets 0,
 * because its nodes may not have applied their logs yet.
 * @param {RegionReport} region
 * @param {RegionReport[]} regions
 */
export function clockLagMs(region, regions) {
  const offsets = regions.flatMap(({ nodes }) => nodes.map(({ status }) => status?.clock_offset_ms ?? 0));
  const own = leaderOf(region)?.status?.clock_offset_ms;
  return own === undefined ? 0 : Math.max(...offsets) - own;
}
