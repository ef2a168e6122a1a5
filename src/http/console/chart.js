// Line and bar charts, drawn by uPlot.

import { make } from './dom.js';
import { shortened, tick } from './format.js';
import uPlot from './vendor/uplot.js';

/** @typedef {{label: string, values: (number | null)[]}} Series */
/** @typedef {{axis: 'time' | 'utc' | 'number', x: number[], series: Series[]} | {axis: 'category', x: string[], series: Series[]}} ChartData Times are Unix seconds. */

export const MAX_SERIES = 6;
const FONT = '11px Inter, system-ui, sans-serif';
const CHARACTER_WIDTH = 6.5;
const MAX_LABEL = 14;

/** Read at each drawing, to follow the colour scheme. @param {string} name */
const colour = (name, alpha = '') => () => getComputedStyle(document.documentElement).getPropertyValue(`--chart-${name}`).trim() + alpha;

export class Chart {
  element = make('div', { class: 'chart', role: 'img', 'aria-label': 'No data yet' });
  /** @type {uPlot | undefined} */
  #plot;
  /** @type {string[]} */
  #categories = [];
  #layout = '';
  #height;
  #format;

  /** @param {number} height @param {(value: number) => string} [format] */
  constructor(height, format) {
    this.#height = height;
    this.#format = format;
    this.element.style.minHeight = `${height}px`;
    const observer = new ResizeObserver(() => {
      if (this.element.isConnected) return this.#plot?.setSize({ width: this.element.clientWidth, height });
      observer.disconnect();
      this.#plot?.destroy();
    });
    observer.observe(this.element);
  }

  /** @param {ChartData} data */
  draw(data) {
    if (!this.element.isConnected) return;
    this.#categories = data.axis === 'category' ? data.x : [];
    /** @type {uPlot.AlignedData} */
    const values = [data.axis === 'category' ? data.x.map((_, at) => at) : data.x, ...data.series.map(series => series.values)];
    const layout = JSON.stringify([data.axis, data.series.map(series => series.label)]);
    if (layout === this.#layout) {
      this.#plot?.setData(values);
    } else {
      this.#plot?.destroy();
      [this.#plot, this.#layout] = [new uPlot(this.#options(data), values, this.element), layout];
    }
    const summary = data.axis === 'category'
      ? data.x.map((label, at) => `${label}: ${this.#text(data.series[0].values[at])}`)
      : data.series.map(series => `${series.label}: ${this.#text(series.values.at(-1))}`);
    this.element.setAttribute('aria-label', summary.join(', ') || 'No rows');
  }

  /** @param {number | null | undefined} value */
  #text(value) {
    return value == null ? '–' : this.#format?.(value) ?? value.toLocaleString('en');
  }

  /** @returns {uPlot.Axis} */
  #categoryAxis() {
    const widest = () => CHARACTER_WIDTH * Math.min(MAX_LABEL, Math.max(1, ...this.#categories.map(label => label.length)));
    const isCrowded = () => (widest() + 6) * this.#categories.length > this.element.clientWidth - 70;
    return {
      grid: { show: false },
      splits: () => this.#categories.map((_, at) => at),
      values: () => this.#categories.map(label => shortened(label, MAX_LABEL)),
      rotate: () => (isCrowded() ? 60 : 0),
      size: () => (isCrowded() ? 20 + 0.87 * widest() : 28),
    };
  }

  /** @param {ChartData} data @returns {uPlot.Options} */
  #options({ axis, series }) {
    const isBars = axis === 'category', isTime = axis === 'time' || axis === 'utc';
    const style = { font: FONT, stroke: colour('label'), grid: { stroke: colour('grid'), width: 1 }, ticks: { show: false } };
    /** @param {number} x */
    const place = x => (isTime ? new Date(x * 1000).toLocaleString(undefined, { timeZone: axis === 'utc' ? 'UTC' : undefined }) : this.#categories[x] ?? x);
    /** Without a cursor, the legend shows the largest bar or the latest point. @param {uPlot} plot @param {number} line @param {number | null} at */
    const pointed = (plot, line, at) => plot.data[line]?.[at ?? (isBars ? 0 : plot.data[0].length - 1)];
    /** @type {(plot: uPlot, min: number, max: number) => uPlot.Range.MinMax} */
    const across = (plot, min, max) => (isBars ? [-0.5, this.#categories.length - 0.5] : plot.data[0].length === 1 ? [plot.data[0][0] - 60, plot.data[0][0]] : [axis === 'time' ? Math.min(min, max - 60) : min, max]);
    return {
      width: this.element.clientWidth,
      height: this.#height,
      cursor: { y: false, drag: { x: false }, points: isBars ? { show: false } : {} },
      ...(axis === 'utc' && { tzDate: seconds => uPlot.tzDate(new Date(seconds * 1000), 'Etc/UTC') }),
      scales: { x: { time: isTime, range: across }, y: { range: (_, min, max) => [Math.min(0, min * 1.1), Math.max(0, max * 1.1) || (min < 0 ? 0 : 1)] } },
      axes: [
        { ...style, size: isTime ? 40 : 28, space: 70, ...(isBars && this.#categoryAxis()) },
        { ...style, size: 58, values: (_, ticks) => ticks.map(value => (this.#format ?? tick)(value)) },
      ],
      series: [
        { label: ' ', value: (plot, _, line, at) => (plot.data[0]?.length ? place(pointed(plot, line, at) ?? 0) : 'No rows') },
        ...series.map(/** @returns {uPlot.Series} */ ({ label }, index) => ({
          label: shortened(label, 30) || '(empty)',
          stroke: colour(String(index)),
          fill: series.length === 1 ? colour('0', isBars ? '' : '1f') : undefined,
          width: isBars ? 0 : 2,
          spanGaps: true,
          points: { show: plot => !isBars && plot.data[0].length < 3 },
          value: (plot, _, line, at) => this.#text(pointed(plot, line, at)),
          ...(isBars && { paths: uPlot.paths.bars?.({ size: [0.7, 64], radius: 0.08 }) }),
        })),
      ],
    };
  }
}
