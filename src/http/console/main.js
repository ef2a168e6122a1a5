// Which page is shown, the tree of what there is, and whether the server is ready.

import { addPage } from './add.js';
import { get } from './api.js';
import { clusterPage } from './cluster.js';
import { dashboardPage } from './dashboard.js';
import { failure, make, update } from './dom.js';
import { sqlPage } from './editor.js';
import { errorsPage } from './errors.js';
import { pageOf } from './format.js';
import { graphPage } from './graph.js';
import { overviewPage } from './overview.js';
import { relationPage } from './relation.js';

/** @typedef {{id: number, schema: string, name: string, kind: string, depends_on: number[]}} Relation */
/** @typedef {(work: () => Promise<unknown>, failed?: (error: Error) => void) => Promise<void>} Repeat */
/** @typedef {(page: HTMLElement, alive: Repeat, argument: string) => Promise<void>} Page */

/** The page has an element of each ID that is used. @param {string} id */
const $ = id => /** @type {HTMLElement} */ (document.getElementById(id));
const INTERVAL = 2000;
/** @type {Record<string, Page>} */
const PAGES = { '': overviewPage, sql: sqlPage, graph: graphPage, errors: errorsPage, cluster: clusterPage, dashboard: dashboardPage, add: addPage, relation: relationPage };
const KINDS = ['source', 'table', 'materialized view', 'view', 'sink', 'index', 'sequence', 'function'];
let shown = 0;

/**
 * Does something now and again and again, while its page is shown and somebody can see it.
 * @param {number} page
 * @param {() => Promise<unknown>} work
 * @param {(error: Error) => void} [failed]
 */
function repeat(page, work, failed) {
  const alert = make('div');
  $('page').prepend(alert);
  const step = async () => {
    if (page !== shown) return;
    const start = performance.now();
    if (!document.hidden) await work().then(() => alert.replaceChildren(), failed ?? (error => update(alert, failure(error))));
    setTimeout(step, Math.max(INTERVAL, 2 * (performance.now() - start)));
  };
  return step();
}

async function show() {
  const [name, argument] = location.hash.replace(/^#\/?/, '').split('/'), page = ++shown, box = make('div');
  for (const link of document.querySelectorAll('nav a, #tree a')) {
    const isCurrent = link.getAttribute('href') === (location.hash || '#/');
    if (isCurrent) link.setAttribute('aria-current', 'page'); else link.removeAttribute('aria-current');
  }
  $('page').replaceChildren(box);
  /** @type {Repeat} */
  const alive = (work, failed) => repeat(page, work, failed);
  try {
    await (PAGES[name] ?? overviewPage)(box, alive, decodeURIComponent(argument ?? ''));
  } catch (error) {
    box.append(failure(error));
  }
}

/** @param {Relation[]} relations */
function drawTree(relations) {
  const wanted = /** @type {HTMLInputElement} */ ($('find')).value.toLowerCase(), found = relations.filter(r => r.name.toLowerCase().includes(wanted));
  /** @param {Relation} r */
  const link = r => {
    const href = pageOf(r), problem = problems.get(r.id);
    return make('li', {}, make('a', { href, 'aria-current': href === location.hash ? 'page' : undefined }, r.name, problem && make('span', { class: problem }, problem)));
  };
  /** @param {string} schema @param {string} kind */
  const group = (schema, kind) => {
    const own = found.filter(r => r.schema === schema && r.kind === kind).sort((a, b) => a.name.localeCompare(b.name));
    return own.length ? [make('h3', {}, kind), make('ul', { class: 'plain' }, ...own.map(link))] : [];
  };
  const schemas = [...new Set(found.map(r => r.schema))].sort();
  const parts = schemas.flatMap(schema => [make('h2', {}, schema), ...KINDS.flatMap(kind => group(schema, kind))]);
  update($('tree'), ...(parts.length ? parts : [make('p', { class: 'soft' }, 'No relations')]));
}

/** @type {Relation[]} */
let relations = [];
let problems = new Map();

async function refresh() {
  try {
    const answer = await fetch('/readyz').then(response => response.json());
    /** @type {[{relations: Relation[]}, {health: import('./health.js').Health[]}]} */
    const [graph, { health }] = await Promise.all([get('/v1/graph'), get('/v1/health')]);
    [relations, problems] = [graph.relations, new Map(health.filter(object => object.severity).map(object => [object.id, object.status]))];
    const status = answer.reason ? `${answer.status}: ${answer.reason}` : problems.size ? `${problems.size} unhealthy` : answer.status;
    update($('ready'), make('a', { href: '#/', class: `badge ${answer.reason ? 'failed' : health[0]?.status ?? 'healthy'}` }, status));
    drawTree(relations);
  } catch {
    update($('ready'), make('span', { class: 'badge failed' }, 'not reachable'));
  }
}

async function watch() {
  if (!document.hidden) await refresh();
  setTimeout(watch, INTERVAL);
}

// On a phone the page comes first.
/** @type {HTMLDetailsElement} */ ($('schema')).open = innerWidth > 700;
$('find').addEventListener('input', () => drawTree(relations));
addEventListener('hashchange', () => { show(); scrollTo(0, 0); $('page').focus({ preventScroll: true }); });
document.addEventListener('changed', refresh);
watch();
show();
