// One relation: its health, its rows as a chart and a table, its connector, lineage and definition.

import { get, objects, sql } from './api.js';
import { button, card, failure, make, NUMBERS, numeric, table, update } from './dom.js';
import { edit } from './editor.js';
import { count, duration, identifier, pathOf, qualified, size } from './format.js';
import { around, draw, fragmentBoxes, relationBoxes } from './graph.js';
import { badge, problemCards, readHealth, Trends } from './health.js';
import { chartBuilder } from './live-chart.js';

/** @typedef {import('./main.js').Relation} Relation */
/** @typedef {{columns: (import('./api.js').Column & {nullable: boolean})[], key: string[], definition: string}} Description */

/** @type {Record<string, string>} */
const FAMILIES = { table: 'tables', source: 'sources', sink: 'sinks', view: 'views', 'materialized view': 'views', index: 'indexes', subscription: 'subscriptions' };
const ROWS = 50;

/** Titles, each with the kinds that may have it and its query. @type {[string, RegExp, string][]} */
const DETAILS = [
  ['Splits', /source|table/, "SELECT read_by, split, CASE WHEN position NOT LIKE '{%' THEN position END AS position, end_position, lag, status, last_error FROM eddy_catalog.sources WHERE id = $1 AND job IS NOT NULL AND connector NOT LIKE '%cdc%' ORDER BY lag DESC NULLS LAST, split LIMIT 50"],
  ['Change data capture', /source/, 'SELECT status, lag_seconds, lag_bytes, retained_bytes, slot, last_error FROM eddy_catalog.cdc_sources WHERE id = $1'],
  ['Change data capture', /table/, 'SELECT source, source_table, status, snapshot_rows, estimated_rows, message FROM eddy_catalog.cdc_tables WHERE id = $1'],
  ['Delivery', /sink/, 'SELECT connector, status, delivered, backlog, caught_up_at, last_error FROM eddy_catalog.sinks WHERE id = $1'],
  ['Watermarks', /table|materialized|sink/, 'SELECT relation, column_name, watermark, value, lag_seconds, status, held_by, held_by_split, late_rows FROM eddy_catalog.watermarks WHERE job = $1'],
  ['Watermarks', /source/, 'SELECT name, column_name, watermark, value, lag_seconds, status, held_by_split, late_rows FROM eddy_catalog.watermarks WHERE relation IN (SELECT name FROM eddy_catalog.sources WHERE id = $1)'],
  ['State', /table|materialized|sink|index/, 'SELECT name, key, rows_in_files AS row_versions, pg_size_pretty(storage_bytes) AS size FROM eddy_catalog.state_tables WHERE job = $1 AND storage_bytes > 0 ORDER BY storage_bytes DESC'],
];

/** @param {Relation} relation */
async function details({ id, kind }) {
  const parts = DETAILS.filter(([, kinds]) => kinds.test(kind)).map(async ([title, , query]) => {
    const rows = await objects(query, [id]), names = Object.keys(rows[0] ?? {}).filter(name => rows.some(row => row[name] !== null));
    const cells = rows.map(row => names.map(name => row[name] ?? ''));
    return rows.length ? [make('h2', {}, title), table(names.map(name => name.replaceAll('_', ' ')), cells, { label: title })] : [];
  });
  return (await Promise.all(parts)).flat();
}

/** @param {import('./health.js').Health} own */
function figures(own) {
  const cards = [card(`Lag (target ${duration(own.target_ms)})`, duration(own.lag_ms))];
  if (own.progress) cards.push(card('Backfill', own.progress));
  if (own.backlog !== null) cards.push(card('Backlog', count(own.backlog)));
  if (own.rate === null) return cards;
  const busiest = card(own.bottleneck ? `Busiest operator (${Math.round(100 * own.bottleneck_busy)} %)` : 'Busiest operator', own.bottleneck ?? 'idle');
  return [...cards, card('Rows per second', count(own.rate)), card('Row errors', count(own.errors)), card('Memory', size(own.state_bytes)), card('Storage', size(own.storage_bytes)), busiest];
}

/** A first view for the user to edit. @param {Relation} relation @param {Description} about */
function viewStatement(relation, { columns }) {
  const group = identifier((columns.find(column => column.type === 'text') ?? columns[0]).name), amount = columns.findLast(column => NUMBERS.test(column.type));
  const sum = amount ? `, sum(${identifier(amount.name)}) AS ${identifier(`sum_${amount.name}`)}` : '';
  return `CREATE MATERIALIZED VIEW ${identifier(`${relation.name}_summary`)} AS\nSELECT ${group}, count(*) AS row_count${sum}\nFROM ${qualified(relation)}\nGROUP BY ${group};`;
}

/** @param {Relation} relation @param {Description} about */
function definition(relation, about) {
  const plan = make('div');
  const explain = async () => make('pre', { class: 'exact' }, (await sql(`EXPLAIN ${about.definition}`))[0].rows.join('\n'));
  if (relation.kind === 'materialized view') plan.append(button('Plan', async () => plan.replaceChildren(await explain().catch(failure))));
  const columns = table(['name', 'type', 'nullable'], about.columns.map(column => [column.name, column.type, column.nullable ? 'yes' : 'no']), { label: 'Columns' });
  return [make('h2', {}, 'Definition'), make('pre', {}, about.definition), plan, make('h2', {}, 'Columns'), columns];
}

/** The first rows, with those that changed marked. @param {string} path @param {Description} about @param {import('./main.js').Repeat} alive */
function liveRows(path, { key }, alive) {
  const element = make('div', { id: 'rows' });
  /** @type {Set<string> | undefined} */
  let before;
  alive(async () => {
    /** @type {import('./api.js').Result} */
    const { columns, rows } = await get(`${path}/rows?limit=${ROWS}&order=${encodeURIComponent(key.join(','))}`);
    update(element, table(columns, rows, { changed: row => before?.has(JSON.stringify(row)) === false }));
    before = new Set(rows.map(row => JSON.stringify(row)));
  }, error => element.replaceChildren(failure(error)));
  return element;
}

/** @type {import('./main.js').Page} */
export async function relationPage(page, alive, full) {
  /** @param {{relations: Relation[]}} graph */
  const find = graph => graph.relations.find(({ schema, name }) => `${schema}.${name}` === full);
  const relation = find(await get('/v1/graph'));
  if (!relation) return page.append(make('h1', {}, full), make('p', {}, 'This relation does not exist.'));
  const path = `/v1/${FAMILIES[relation.kind]}/${pathOf(relation)}`, status = make('span');
  const heading = make('div', { class: 'heading' }, make('h1', {}, `${relation.name} `, status, make('span', { class: 'soft' }, ` ${relation.kind} in ${relation.schema}`)));
  page.append(heading);
  if (!FAMILIES[relation.kind]) return;
  /** @type {Description} */
  const about = await get(path);
  const [problems, cards, trends] = [make('div'), make('div', { class: 'cards' }), new Trends(relation.id)];
  const [more, lineage, inside] = [make('div'), make('div'), make('div', { id: 'fragments' })];
  page.append(problems, cards);
  if (/table|view|source/.test(relation.kind) && about.columns.length) {
    heading.append(button('Query', () => edit(`SELECT * FROM ${qualified(relation)} LIMIT 100`)), button('Create a view', () => edit(viewStatement(relation, about))));
  }
  if (/table|view/.test(relation.kind)) {
    page.append(chartBuilder(relation.name, qualified(relation), about.columns, about.key), make('h2', {}, 'Rows ', make('span', { class: 'soft' }, `the first ${ROWS}`)), liveRows(path, about, alive));
  }
  page.append(trends.element, make('h2', {}, 'Lineage'), lineage, more, inside, ...definition(relation, about));
  await alive(async () => {
    const [health, graph] = await Promise.all([readHealth(), get('/v1/graph')]), own = health.filter(object => object.id === relation.id);
    // It was replaced or dropped.
    if (find(graph)?.id !== relation.id) return page.isConnected && dispatchEvent(new HashChangeEvent('hashchange'));
    update(status, ...own.map(object => badge(object.status)));
    update(problems, ...problemCards(own));
    update(cards, ...own.flatMap(figures));
    update(lineage, draw(around(relationBoxes(graph.relations, health), relation.id)));
    await trends.add(own);
    update(more, ...await details(relation));
    /** @type {any[]} */
    const boxes = await fragmentBoxes(graph), fragments = boxes.filter(box => box.job === relation.id);
    const cells = fragments.map(box => [box.operators, box.shards, count(box.rate), `${box.busy} %`, `${box.blocked} %`, size(box.size)]);
    const heads = ['operators', ...['shards', 'rows/s', 'busy', 'backpressure', 'memory'].map(numeric)];
    if (fragments.length) update(inside, make('h2', {}, 'Fragments'), draw(fragments), table(heads, cells, { label: 'Fragments' }));
  });
}
