// The pinned charts.

import { button, make, update } from './dom.js';
import { qualified } from './format.js';
import { problemCards, readHealth } from './health.js';
import { caption, liveChart, pinned } from './live-chart.js';

/** @param {import('./live-chart.js').ChartSpec} spec */
function tile(spec) {
  const unpin = button('Unpin', () => {
    pinned.write(pinned.read().filter(other => JSON.stringify(other) !== JSON.stringify(spec)));
    panel.remove();
  }, 'quiet');
  const heading = make('h2', {}, `${spec.title} `, make('span', { class: 'soft' }, caption(spec)));
  const panel = make('section', { class: 'panel' }, make('div', { class: 'heading' }, heading, unpin), liveChart(spec));
  return panel;
}

/** @type {import('./main.js').Page} */
export async function dashboardPage(page, alive) {
  const problems = make('div'), hint = make('p', { class: 'soft' }, 'Pin charts from a table, a view or a query result. They are kept in this browser.');
  page.append(make('h1', {}, 'Dashboard'), problems, make('div', { class: 'panels' }, ...pinned.read().map(tile)), hint);
  await alive(async () => {
    const specs = pinned.read();
    const shown = (await readHealth()).filter(object => specs.some(({ from }) => from === qualified(object) || from.split(/\W/).includes(object.name)));
    update(problems, ...problemCards(shown));
  });
}
