// The dataflow as boxes: what is read stands left of what reads it.

import { get, objects } from './api.js';
import { failure, make, update } from './dom.js';
import { count, duration, pageOf, shortened, size } from './format.js';
import { readHealth } from './health.js';
import { Growth } from './rates.js';

/**
 * A relation, or a fragment of its job.
 * @typedef {object} Box
 * @property {number} id
 * @property {string} name
 * @property {string} kind
 * @property {string} told
 * @property {string} href
 * @property {number[]} reads
 * @property {number} rate
 * @property {string} [state]
 * @property {string | null} [cause]
 * @property {string} [operators]
 */
/** @typedef {import('./main.js').Relation} Relation */
/** @typedef {{x: number, y: number}} Point */
/** @typedef {{id: number, job: number, operators: string[]}} Fragment */
/** @typedef {{from: {fragment?: number, relation: number}, to: {fragment: number}}} Edge */

const [WIDTH, HEIGHT, GAP_X, GAP_Y] = [210, 60, 56, 14];
/** More boxes than these are shown in parts. */
const READABLE = 120;

/** How far right each box stands: behind all that it reads. @param {Box[]} boxes */
function columns(boxes) {
  const byId = new Map(boxes.map(b => [b.id, b])), depth = new Map();
  /** @param {number} id @returns {number} */
  const of = id => {
    if (!depth.has(id)) {
      // What reads itself (a recursive query) stands where it would without that.
      depth.set(id, 0);
      depth.set(id, Math.max(0, .../** @type {Box} */ (byId.get(id)).reads.filter(d => byId.has(d)).map(d => of(d) + 1)));
    }
    return depth.get(id);
  };
  /** @type {Box[][]} */
  const all = [];
  boxes.forEach(b => (all[of(b.id)] ??= []).push(b));
  return Array.from(all, column => column ?? []);
}

/** Each next to what it reads, so that lines cross little. @param {Box[]} boxes */
function places(boxes) {
  const at = new Map();
  columns(boxes).forEach((column, x) => {
    /** @param {Box} b */
    const wish = b => {
      const read = b.reads.map(id => at.get(id)?.y).filter(y => y !== undefined);
      return read.length ? read.reduce((a, b) => a + b) / read.length : 0;
    };
    /** @type {Map<number, any>} */
    const wishes = new Map(column.map(b => [b.id, wish(b)]));
    column.sort((a, b) => wishes.get(a.id) - wishes.get(b.id) || Number(isUnhealthy(b)) - Number(isUnhealthy(a)) || a.name.localeCompare(b.name));
    let free = 0;
    for (const b of column) {
      const y = Math.max(free, wishes.get(b.id));
      at.set(b.id, { x: x * (WIDTH + GAP_X), y });
      free = y + HEIGHT + GAP_Y;
    }
  });
  return at;
}

/** @param {string} text */
const short = text => shortened(text, 26);

/** Draws boxes and what flows between them. @param {Box[]} boxes */
export function draw(boxes) {
  if (!boxes.length) return make('p', { class: 'soft' }, 'There is nothing yet. Create a table or a source.');
  const at = places(boxes);
  /** @param {Point} from @param {Point} to */
  const edge = (from, to) => {
    const [x, y, end] = [from.x + WIDTH, from.y + HEIGHT / 2, to.y + HEIGHT / 2], middle = (x + to.x) / 2;
    return make('svg:path', { class: 'edge', d: `M${x} ${y}C${middle} ${y} ${middle} ${end} ${to.x} ${end}` });
  };
  /** @param {Box} b */
  const box = b => {
    const { x, y } = at.get(b.id);
    const lines = [short(b.name), shortened(b.kind, 32), b.told].map((text, line) => make('svg:text', { x: x + 10, y: y + 18 + 16 * line, class: line ? 'soft' : undefined }, `${text} `));
    const frame = make('svg:rect', { class: `box ${b.state ?? ''}`, x, y, width: WIDTH, height: HEIGHT, rx: 6 });
    return make('svg:a', { href: b.href }, make('svg:title', {}, `${b.name}: ${b.cause ?? b.kind}`), frame, ...lines);
  };
  const ends = [...at.values()], width = Math.max(...ends.map(p => p.x)) + WIDTH + 4, height = Math.max(...ends.map(p => p.y)) + HEIGHT + 4;
  const edges = boxes.flatMap(b => b.reads.filter(id => at.has(id)).map(id => edge(at.get(id), at.get(b.id))));
  const svg = make('svg:svg', { width, height, viewBox: `-2 -2 ${width} ${height}`, role: 'group', 'aria-label': 'Dataflow' }, ...edges, ...boxes.map(box));
  return make('div', { class: 'scroll' }, svg);
}

/** What a box reads and what reads it, directly or not. @param {Box[]} boxes @param {number} id */
export function around(boxes, id) {
  const byId = new Map(boxes.map(b => [b.id, b])), kept = new Set([id]), readers = new Map();
  boxes.forEach(b => b.reads.forEach(read => readers.set(read, [...(readers.get(read) ?? []), b.id])));
  /** @param {(from: number) => number[]} next */
  const walk = next => {
    for (const open = [id]; open.length;) {
      for (const other of next(/** @type {number} */ (open.pop()))) if (!kept.has(other) && byId.has(other)) { kept.add(other); open.push(other); }
    }
  };
  walk(from => byId.get(from)?.reads ?? []);
  walk(from => readers.get(from) ?? []);
  return boxes.filter(b => kept.has(b.id));
}

/**
 * Relations as boxes, coloured by their health.
 * @param {Relation[]} relations
 * @param {import('./health.js').Health[]} health
 * @returns {Box[]}
 */
export function relationBoxes(relations, health) {
  const byId = new Map(health.map(object => [object.id, object]));
  return relations.filter(r => byId.has(r.id)).map(r => {
    const { status, lag_ms, rate, cause } = /** @type {import('./health.js').Health} */ (byId.get(r.id)), told = `${status} · ${duration(lag_ms)}${rate === null ? '' : ` · ${count(rate)} rows/s`}`;
    return { id: r.id, name: r.name, kind: r.kind, told, cause, state: status, href: pageOf(r), reads: r.depends_on, rate: rate ?? 0 };
  });
}

const SHARDS = `SELECT fragment, count(*) AS shards, sum(rows_in) AS rows, sum(busy_us) AS busy, sum(blocked_us) AS blocked, sum(state_bytes) AS state
  FROM eddy_catalog.shards GROUP BY fragment`;
const growth = new Growth();

/**
 * Fragments as boxes, with what their shards do: `blocked` ones wait for those behind them.
 * @param {{relations: (Relation & {output?: number})[], fragments: Fragment[], edges: Edge[]}} graph
 */
export async function fragmentBoxes({ relations, fragments, edges }) {
  const loads = new Map((await objects(SHARDS)).map(load => [load.fragment, load])), byJob = new Map(relations.map(r => [r.id, r]));
  const outputs = new Map(relations.map(r => [r.id, r.output]));
  growth.look();
  return fragments.map(fragment => {
    const load = loads.get(fragment.id) ?? {}, relation = byJob.get(fragment.job), shards = Number(load.shards ?? 0);
    const [rate, busy, blocked] = ['rows', 'busy', 'blocked'].map(what => growth.of(`${fragment.id} ${what}`, load[what]) ?? 0);
    /** @param {number} micros */
    const share = micros => Math.min(100, Math.round(micros / 1e4 / Math.max(1, shards)));
    const reads = edges.filter(e => e.to.fragment === fragment.id).map(e => e.from.fragment ?? outputs.get(e.from.relation)).filter(id => id !== undefined);
    const state = share(blocked) > 50 ? 'lagging' : undefined, operators = fragment.operators.join(' > ');
    const told = `${shards} × · ${count(rate)}/s · ${share(busy)} % · ${size(load.state ?? 0)}`;
    return { id: fragment.id, job: fragment.job, name: relation?.name ?? '', kind: operators, operators, told, state, href: relation ? pageOf(relation) : '#/graph', reads, rate, busy: share(busy), blocked: share(blocked), shards, size: load.state ?? 0 };
  });
}

/** @param {Box} box */
const isUnhealthy = box => !['healthy', undefined].includes(box.state);

/** Connected components: the unhealthy first, then the largest. @param {Box[]} boxes */
function parts(boxes) {
  const left = new Map(boxes.map(b => [b.id, b])), all = [];
  /** @type {Map<number, number[]>} */
  const next = new Map(boxes.map(b => [b.id, []]));
  for (const b of boxes) for (const read of b.reads) if (next.has(read)) { next.get(read)?.push(b.id); next.get(b.id)?.push(read); }
  for (const b of boxes) {
    if (!left.has(b.id)) continue;
    const own = [];
    for (const open = [b.id]; open.length;) {
      const id = /** @type {number} */ (open.pop()), box = left.get(id);
      if (!box) continue;
      own.push(box);
      left.delete(id);
      open.push(...next.get(id) ?? []);
    }
    all.push(own);
  }
  return all.sort((a, b) => Number(b.some(isUnhealthy)) - Number(a.some(isUnhealthy)) || b.length - a.length);
}

/**
 * All at once if that can be read; else a line for each part, which draws it when it is opened.
 * @param {Box[]} boxes
 * @param {Map<string, boolean>} open
 */
function picture(boxes, open) {
  if (boxes.length <= READABLE) return draw(boxes);
  /** @param {Box[]} own @param {number} at */
  const part = (own, at) => {
    const key = String(own[0].id), bad = own.filter(isUnhealthy).length;
    const names = own.slice(0, 3).map(b => b.name).join(', '), rate = own.reduce((sum, b) => sum + b.rate, 0);
    const told = `${shortened(names, 60)} · ${own.length} nodes · ${count(rate)} rows/s${bad ? ` · ${bad} unhealthy` : ''}`;
    const isOpen = open.get(key) ?? (bad > 0 || at < 3), box = make('details', { open: isOpen }, make('summary', { class: bad ? 'bad' : undefined }, told));
    if (isOpen) box.append(draw(own));
    box.addEventListener('toggle', () => {
      open.set(key, box.open);
      if (box.open && box.children.length === 1) box.append(draw(own));
    });
    return box;
  };
  return make('div', {}, make('p', { class: 'soft' }, `${boxes.length} nodes: search by name, or open a pipeline.`), ...parts(boxes).map(part));
}

/** @type {import('./main.js').Page} */
export async function graphPage(page, alive) {
  const box = make('div', { id: 'graph' }), open = new Map();
  const level = make('select', { id: 'level', 'aria-label': 'Level' }, make('option', { value: 'relations' }, 'Relations'), make('option', { value: 'fragments' }, 'Fragments'));
  const find = make('input', { type: 'search', placeholder: 'Name', 'aria-label': 'Filter by name', autocomplete: 'off' });
  const look = async () => {
    const graph = await get('/v1/graph');
    /** @type {Box[]} */
    const boxes = level.value === 'relations' ? relationBoxes(graph.relations, await readHealth()) : await fragmentBoxes(graph);
    const wanted = find.value.toLowerCase();
    /** @param {Box} b */
    const isFound = b => `${b.name} ${b.operators ?? ''}`.toLowerCase().includes(wanted);
    const kept = new Set(wanted ? boxes.filter(isFound).slice(0, 20).flatMap(b => around(boxes, b.id)) : boxes);
    update(box, picture(boxes.filter(b => kept.has(b)), open));
  };
  /** @param {Error} error */
  const failed = error => box.replaceChildren(failure(error));
  for (const input of [level, find]) input.addEventListener('input', () => look().catch(failed));
  page.append(make('h1', {}, 'Lineage'), make('div', { class: 'row' }, level, find), box);
  await alive(look, failed);
}
