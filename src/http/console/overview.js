// Problems, totals and every object.

import { card, make, numeric, table, update } from './dom.js';
import { count, duration, size } from './format.js';
import { badge, link, problemCards, readHealth, total, Trends } from './health.js';

const COLUMNS = ['name', 'health', numeric('lag'), 'kind', ...['rows/s', 'backlog', 'errors', 'memory', 'storage'].map(numeric)];

/** @param {import('./health.js').Health} object */
function row(object) {
  const counts = [object.rate, object.backlog, object.errors].map(value => (value === null ? '' : count(value)));
  const sizes = [object.state_bytes, object.storage_bytes].map(value => (value === null ? '' : size(value)));
  return [link(object), badge(object.status), duration(object.lag_ms), object.progress ? `${object.kind} (backfill: ${object.progress})` : object.kind, ...counts, ...sizes];
}

function welcome() {
  const ways = [make('a', { href: '#/add' }, 'Upload a file or add a source'), ', or ', make('a', { href: '#/sql' }, 'create a table in SQL'), '.'];
  return make('section', { class: 'panel' }, make('h2', {}, 'This database is empty'), make('p', {}, ...ways));
}

/** @type {import('./main.js').Page} */
export async function overviewPage(page, alive) {
  const [problems, cards, list, trends] = [make('div'), make('div', { class: 'cards' }), make('div', { class: 'objects' }), new Trends(0)];
  page.append(make('h1', {}, 'Overview'), problems, cards, trends.element, make('h2', {}, 'Objects'), list);
  await alive(async () => {
    const all = await readHealth(), unhealthy = all.filter(object => object.severity > 0);
    update(problems, ...(all.length ? problemCards(all) : [welcome()]));
    update(cards, card('Objects', String(all.length)), card('Unhealthy', String(unhealthy.length), unhealthy[0]?.status ?? 'healthy'),
      card('Rows per second', count(total(all, 'rate'))), card('Row errors', count(total(all, 'errors'))), card('Storage', size(total(all, 'storage_bytes'))));
    update(list, table(COLUMNS, all.map(row), { label: 'Objects' }));
    await trends.add(all);
  });
}
