// Health and usage: problems, and charts over time.

import { objects } from './api.js';
import { Chart } from './chart.js';
import { make, select } from './dom.js';
import { duration, pageOf, tick } from './format.js';

/**
 * A row of `eddy_catalog.health`, with what `usage`, `jobs`, `sinks` and `sources` add.
 * @typedef {{id: number, schema: string, name: string, kind: string, status: string, severity: number, lag_ms: number, target_ms: number,
 *   reason: ?string, at_fault: ?string, since: string, cause: ?string, remedy: ?string, rate: ?number, state_bytes: ?number, storage_bytes: ?number,
 *   bottleneck: ?string, bottleneck_busy: number, errors: ?number, progress: ?string, backlog: ?number}} Health
 */

const HEALTH = `SELECT h.*, rows_in_per_second AS rate, state_bytes, storage_bytes, bottleneck, bottleneck_busy, errors, progress, coalesce(backlog, lag) AS backlog
  FROM eddy_catalog.health h LEFT JOIN eddy_catalog.usage USING (id) LEFT JOIN eddy_catalog.jobs USING (id) LEFT JOIN eddy_catalog.sinks USING (id)
  LEFT JOIN (SELECT id, max(lag) AS lag FROM (SELECT id, sum(lag)::bigint AS lag FROM eddy_catalog.sources GROUP BY id, job) r GROUP BY id) s USING (id)
  ORDER BY severity DESC, h.name`;
// A minute is drawn at its end.
const HISTORY = `SELECT extract(epoch FROM time)::float8 + 60 AS time, sum(rows_in_per_second) AS rate, max(lag_ms) AS lag
  FROM eddy_catalog.history WHERE $1 IN (0, id) GROUP BY 1 ORDER BY 1`;
const MAX_NAMED = 8;
const MAX_SAMPLES = 300;

/** The worst first. @returns {Promise<Health[]>} */
export const readHealth = () => objects(HEALTH);

/** @param {import('./format.js').Named} object */
export const link = object => make('a', { href: pageOf(object) }, object.schema === 'public' ? object.name : `${object.schema}.${object.name}`);

/** @param {string} status */
export const badge = status => make('span', { class: `badge ${status}` }, status);

/** @param {Health[]} all @param {'rate' | 'errors' | 'storage_bytes'} figure */
export const total = (all, figure) => all.reduce((sum, object) => sum + Number(object[figure]), 0);

/** One card for each cause, with the objects that it affects. @param {Health[]} all */
export function problemCards(all) {
  // An outage of the server's own is one problem, although each job reports it.
  const groups = Map.groupBy(all.filter(object => object.severity > 0), ({ reason, at_fault }) => (/^(store_|meta_|recovering)/.test(reason ?? '') ? reason : `${reason} ${at_fault}`));
  return [...groups.values()].map(affected => {
    const [{ status, cause, remedy, since }] = affected;
    const links = affected.slice(0, MAX_NAMED).flatMap((object, at) => [at ? ', ' : '', link(object)]);
    const more = affected.length > MAX_NAMED ? ` and ${affected.length - MAX_NAMED} more.` : '.';
    return make('section', { class: `problem ${status}` }, make('p', {}, badge(status), ' ', make('b', {}, cause)), make('p', {}, remedy),
      make('p', { class: 'soft' }, `Since ${new Date(since).toLocaleString()}. Affects `, ...links, more));
  });
}

/** @typedef {{time: number, rate: number, lag: number}} Sample */

/** Throughput and lag: the server's minutes, then this page's own samples. */
export class Trends {
  #charts = { rate: new Chart(170, tick), lag: new Chart(170, duration) };
  #range = select('range', [['600', 'Last 10 minutes'], ['3600', 'Last hour'], ['86400', 'Last day']], '3600');
  /** @type {Sample[]} */
  #minutes = [];
  /** @type {Sample[]} */
  #samples = [];
  #fetched = 0;
  #relation;

  /** @param {number} relation its ID, or 0 for all */
  constructor(relation) {
    this.#relation = relation;
    this.#range.setAttribute('aria-label', 'Time range');
    this.#range.addEventListener('change', () => this.#draw());
    /** @param {string} title @param {Chart} chart */
    const panel = (title, chart) => make('section', { class: 'panel' }, make('h3', {}, title), chart.element);
    const panels = make('div', { class: 'panels' }, panel('Throughput', this.#charts.rate), panel(relation ? 'Lag' : 'Largest lag', this.#charts.lag));
    this.element = make('div', {}, make('div', { class: 'heading' }, make('h2', {}, 'History'), this.#range), panels);
  }

  /** @param {Health[]} current */
  async add(current) {
    const time = Date.now() / 1000;
    // The server's minutes fill the time in which the page was hidden.
    if (time - (this.#samples.at(-1)?.time ?? 0) > 60) this.#samples = [];
    this.#samples = [...this.#samples, { time, rate: total(current, 'rate'), lag: Math.max(0, ...current.map(object => object.lag_ms)) }].slice(-MAX_SAMPLES);
    if (time - this.#fetched > 60) [this.#minutes, this.#fetched] = [await objects(HISTORY, [this.#relation]), time];
    this.#draw();
  }

  #draw() {
    const all = [...this.#minutes.filter(minute => minute.time < this.#samples[0].time), ...this.#samples];
    const shown = all.filter(sample => sample.time > Date.now() / 1000 - Number(this.#range.value)), x = shown.map(sample => sample.time);
    this.#charts.rate.draw({ axis: 'time', x, series: [{ label: 'rows/s', values: shown.map(sample => Number(sample.rate.toPrecision(3))) }] });
    this.#charts.lag.draw({ axis: 'time', x, series: [{ label: 'lag', values: shown.map(sample => sample.lag) }] });
  }
}
