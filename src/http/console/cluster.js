// The nodes, and where shards of jobs run.

import { get, objects } from './api.js';
import { failure, make, numeric, table, update } from './dom.js';
import { count, size } from './format.js';
import { Growth } from './rates.js';

/** @typedef {{id: number, roles: string, state: string, address: string, version: string, started_at: string}} ClusterNode */
/** @typedef {{shards: number, rows: number, busy: number, blocked: number, state: number}} Load */

const SHARDS = `SELECT s.node, j.name, count(*) AS shards, sum(s.rows_in) AS rows_in, sum(s.busy_us) AS busy, sum(s.blocked_us) AS blocked,
  sum(s.state_bytes) AS state FROM eddy_catalog.shards s JOIN eddy_catalog.jobs j ON j.id = s.job WHERE s.node IS NOT NULL GROUP BY s.node, j.name ORDER BY 2, 1`;
const ROLES = ['meta', 'compute', 'compactor', 'frontend'];
const growth = new Growth();

/**
 * How much of the last seconds shards were busy and held up.
 * @param {number} busy
 * @param {number} blocked
 */
function bar(busy, blocked) {
  /** @param {number} share */
  const percent = share => `${Math.min(100, 100 * share).toFixed(1)}%`;
  /** @param {number | string} from @param {number} share @param {string} kind */
  const part = (from, share, kind) => make('svg:rect', { x: from, y: 0, width: percent(share), height: 6, class: kind });
  const text = `busy ${percent(busy)}, backpressure ${percent(blocked)}`;
  return make('svg:svg', { class: 'bar', width: '100%', height: 6, role: 'img', 'aria-label': text }, part(0, busy, 'busy'), part(percent(busy), blocked, 'held'));
}

/** @param {ClusterNode} node @param {Load} [load] */
function card(node, load) {
  const isWell = !['away', 'drained'].includes(node.state);
  return make('div', { class: `card${isWell ? '' : ' away'}` },
    make('b', {}, node.roles.replaceAll(',', ', ')), make('div', { class: isWell ? 'good' : 'bad' }, node.state), make('div', { class: 'soft' }, `node ${node.id} · ${node.address}`),
    load && bar(load.busy, load.blocked), load && make('div', {}, `${load.shards} shards · ${count(load.rows)} rows/s · state ${size(load.state)}`),
    make('div', { class: 'soft' }, `${node.version} · since ${new Date(node.started_at).toLocaleString()}`));
}

/** @type {import('./main.js').Page} */
export async function clusterPage(page, alive) {
  const [summary, cards, where] = [make('span', { class: 'soft' }), make('div', { class: 'cards wide' }), make('div')];
  const legend = 'The bars show the share of time that shards were busy (blue) or under backpressure (red).';
  page.append(make('h1', {}, 'Cluster ', summary), make('p', { class: 'soft' }, legend), cards, make('h2', {}, 'Shard placement'), where);
  await alive(async () => {
    /** @type {[{nodes: ClusterNode[]}, any[]]} */
    const [{ nodes }, shards] = await Promise.all([get('/v1/cluster'), objects(SHARDS)]);
    const place = (/** @type {ClusterNode} */ node) => ROLES.indexOf(node.roles.split(',')[0].trim()), loads = new Map(), byJob = new Map();
    nodes.sort((a, b) => place(a) - place(b) || a.id - b.id);
    growth.look();
    for (const s of shards) {
      /** @param {string} what */
      const of = what => growth.of(`${s.node} ${s.name} ${what}`, s[what]) ?? 0;
      const load = loads.get(s.node) ?? { shards: 0, rows: 0, busy: 0, blocked: 0, state: 0 }, job = byJob.get(s.name) ?? { rows: 0, state: 0, at: new Map() };
      const rows = of('rows_in');
      load.shards += Number(s.shards); load.rows += rows; load.state += Number(s.state ?? 0); load.busy += of('busy') / 1e6; load.blocked += of('blocked') / 1e6;
      job.rows += rows; job.state += Number(s.state ?? 0); job.at.set(s.node, s.shards);
      loads.set(s.node, load);
      byJob.set(s.name, job);
    }
    const away = nodes.filter(n => n.state === 'away').length, leader = nodes.find(n => n.state === 'leader');
    summary.textContent = `${nodes.length === 1 ? 'one node' : `${nodes.length} nodes`}${leader ? `, node ${leader.id} leads` : ''}${away ? `, ${away} away` : ''}`;
    cards.replaceChildren(...nodes.map(n => card(n, loads.get(n.id) ?? (nodes.length === 1 ? [...loads.values()][0] : undefined))));
    const columns = [...loads.keys()].sort((a, b) => a - b);
    const rows = [...byJob].map(([name, job]) => [name, ...columns.map(node => job.at.get(node) ?? ''), count(job.rows), size(job.state)]);
    update(where, rows.length
      ? table(['job', ...columns.map(node => numeric(`node ${node}`)), numeric('rows/s'), numeric('state')], rows, { label: 'Shards of jobs by node' })
      : make('p', { class: 'soft' }, 'There are no jobs yet.'));
  }, error => cards.replaceChildren(failure(error)));
}
