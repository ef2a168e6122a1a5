// A chart of a relation or a query that follows its rows. The server aggregates, so the size of the input does not matter here.

import { READ_ONLY, sql } from './api.js';
import { Chart, MAX_SERIES } from './chart.js';
import { button, failure, field, make, NUMBERS, select } from './dom.js';
import { identifier } from './format.js';
import { StoredList } from './storage.js';

/**
 * @typedef {object} ChartSpec
 * @property {string} title
 * @property {string} from a relation, or a query in parentheses
 * @property {import('./api.js').Column} [x] without one, a single value is followed over time
 * @property {string} y a column, or nothing for the number of rows
 * @property {string} aggregate
 * @property {string} split a column whose values each get a line
 * @property {boolean} isBars
 */

/** @type {StoredList<ChartSpec>} */
export const pinned = new StoredList('eddyline.dashboard');

const TIMES = /^(date|timestamp)[^[]*$/;
const MAX_BARS = 20;
const MAX_POINTS = 2000;
const INTERVAL = 1000;
/** @type {Map<string, any[][]>} The values that are followed over time, by query. They outlast their page. */
const samples = new Map();

/** @param {ChartSpec} spec */
const measure = ({ y, aggregate }) => (y ? `${aggregate} of ${y}` : 'rows');

/** @param {ChartSpec} spec */
export const caption = spec => `${measure(spec)} ${spec.x ? `by ${spec.x.name}` : 'over time'}`;

/** Its rows are the place on the axis, the line's name and the value. @param {ChartSpec} spec */
function query({ from, x, y, aggregate, split, isBars }) {
  const value = `${y ? `${aggregate}(${identifier(y)})` : 'count(*)'}::float8`;
  if (x && isBars) return `SELECT ${identifier(x.name)}::text, NULL, ${value} FROM ${from} q GROUP BY 1 ORDER BY 3 DESC NULLS LAST, 1 LIMIT ${MAX_BARS + 1}`;
  const place = x ? (TIMES.test(x.type) ? `extract(epoch FROM ${identifier(x.name)})` : identifier(x.name)) : '0';
  const line = split ? identifier(split) : "''";
  const filter = x && TIMES.test(x.type) ? ` WHERE isfinite(${identifier(x.name)})` : '';
  return `SELECT ${place}::float8, ${line}::text, ${value} FROM ${from} q${filter} GROUP BY 1, 2 ORDER BY 1 DESC NULLS LAST, 3 DESC NULLS LAST LIMIT ${MAX_POINTS}`;
}

/** @param {unknown} value */
const finite = value => (value !== null && Number.isFinite(Number(value)) ? Number(value) : null);

/** The data, and what was left out. @param {ChartSpec} spec @param {any[][]} rows @returns {[import('./chart.js').ChartData, string]} */
function shaped(spec, rows) {
  if (spec.x && spec.isBars) {
    const top = rows.slice(0, MAX_BARS), series = [{ label: measure(spec), values: top.map(row => finite(row[2])) }];
    return [{ axis: 'category', x: top.map(row => row[0] ?? 'NULL'), series }, rows.length > MAX_BARS ? `The largest ${MAX_BARS}.` : ''];
  }
  const x = [...new Set(rows.flatMap(row => finite(row[0]) ?? []))].sort((a, b) => a - b), names = [...new Set(rows.map(row => row[1]))];
  const series = (names.length ? names : ['']).slice(0, MAX_SERIES).sort().map(name => {
    const values = new Map(rows.filter(row => row[1] === name).map(row => [finite(row[0]), finite(row[2])]));
    return { label: spec.split ? name ?? 'NULL' : measure(spec), values: x.map(place => values.get(place) ?? null) };
  });
  const axis = !spec.x || spec.x.type.includes('with time zone') ? 'time' : TIMES.test(spec.x.type) ? 'utc' : 'number';
  const limits = [rows.length === MAX_POINTS && `The last ${MAX_POINTS} points.`, names.length > MAX_SERIES && `The ${MAX_SERIES} lines that end highest.`];
  return [{ axis, x, series }, limits.filter(Boolean).join(' ')];
}

/** Refreshes itself for as long as it is on the page. @param {ChartSpec} spec */
export function liveChart(spec) {
  const chart = new Chart(240), note = make('div', { class: 'soft' }), element = make('div', { class: 'live' }, chart.element, note);
  const text = query(spec), leaving = new AbortController();
  addEventListener('hashchange', () => leaving.abort(), { once: true });
  const refresh = async () => {
    const [{ rows, notices = [] }] = await sql(text, { settings: READ_ONLY, signal: leaving.signal }), now = Date.now() / 1000;
    if (!spec.x) samples.set(text, [...rows.slice(0, MAX_SERIES + 1).map(row => row.with(0, now)), ...samples.get(text) ?? []].slice(0, MAX_POINTS));
    const [data, limits] = shaped(spec, samples.get(text) ?? rows);
    chart.draw(data);
    note.textContent = [limits, ...notices.map(notice => notice.message)].join(' ');
  };
  const step = async () => {
    if (!element.isConnected) return;
    const start = performance.now();
    if (!document.hidden) await refresh().catch(error => note.replaceChildren(failure(error)));
    // A costly query runs less often.
    setTimeout(step, Math.max(INTERVAL, 5 * (performance.now() - start)));
  };
  setTimeout(step);
  return element;
}

/**
 * A live chart with controls, which start from a guess.
 * @param {string} title @param {string} from @param {import('./api.js').Column[]} columns @param {string[]} [key]
 */
export function chartBuilder(title, from, columns, key = []) {
  const numbers = columns.filter(column => NUMBERS.test(column.type)), names = columns.map(column => [column.name]);
  const keyed = columns.filter(column => key.includes(column.name));
  /** @param {import('./api.js').Column[]} among */
  const dimension = among => among.find(column => TIMES.test(column.type)) ?? among.find(column => /^(text|char|bool)/.test(column.type));
  const first = dimension(keyed) ?? dimension(columns) ?? keyed[0];
  const x = select('x', [['', '(live time)'], ...names], first?.name);
  const y = select('y', [['', '(row count)'], ...numbers.map(column => [column.name])], numbers.findLast(column => !keyed.includes(column))?.name);
  const aggregate = select('aggregate', [['sum'], ['avg'], ['min'], ['max']]), kind = select('kind', [['bars'], ['lines']]);
  const split = select('split', [['', '(none)'], ...names], keyed.find(column => column !== first && column.type === 'text')?.name);
  const box = make('div');
  /** @type {ChartSpec} */
  let spec;
  const pin = button('', () => {
    pinned.write([...pinned.read(), spec]);
    [pin.textContent, pin.disabled] = ['Pinned', true];
  });
  /** @param {Event} [event] */
  const show = event => {
    const column = columns.find(({ name }) => name === x.value), isTime = !column || TIMES.test(column.type);
    if (!event || event.target === x) kind.value = isTime ? 'lines' : 'bars';
    kind.disabled = !column || !(isTime || numbers.includes(column));
    [split.disabled, aggregate.disabled] = [kind.value === 'bars', !y.value];
    spec = { title, from, x: column, y: y.value, aggregate: aggregate.value, split: split.disabled ? '' : split.value, isBars: kind.value === 'bars' };
    pin.disabled = pinned.read().some(other => JSON.stringify(other) === JSON.stringify(spec));
    pin.textContent = pin.disabled ? 'Pinned' : 'Pin to dashboard';
    box.replaceChildren(liveChart(spec));
  };
  show();
  const controls = [field('X axis', x), field('Value', y), field('Aggregate', aggregate), field('Type', kind), field('Split by', split), pin];
  return make('section', { class: 'panel' }, make('div', { class: 'row fields', onchange: show }, ...controls), box);
}
