// The overview, and errors with what can be done about them.

import { get, objects } from './api.js';
import { count, failure, make, table, trace } from './dom.js';
import { edit } from './editor.js';
import { jobs } from './rates.js';

const total = [];

/** @typedef {{id: number, schema: string, name: string, status: string, reason: ?string, at_fault: ?string, since: ?string, cause: ?string, remedy: ?string}} Health */

const MAX_NAMED = 8;

/** @param {Health} object */
const link = object => make('a', { href: `#/relation/${encodeURIComponent(`${object.schema}.${object.name}`)}` }, object.name);

/** One card for each cause, with the objects that it affects. @param {Health[]} unhealthy */
function problemCards(unhealthy) {
  const groups = new Map();
  for (const object of unhealthy) {
    const key = `${object.reason} ${object.at_fault}`;
    groups.set(key, [...(groups.get(key) ?? []), object]);
  }
  return [...groups.values()].map(affected => {
    const [{ status, cause, remedy, since }] = affected;
    const links = affected.slice(0, MAX_NAMED).flatMap((object, at) => [at ? ', ' : '', link(object)]);
    return make('section', { class: 'problem' },
      make('p', {}, make('b', { class: 'bad' }, status), ' ', cause), make('p', {}, remedy),
      make('p', { class: 'soft' }, `Since ${new Date(since).toLocaleString()}. Affects `, ...links, affected.length > MAX_NAMED ? ` and ${affected.length - MAX_NAMED} more.` : '.'));
  });
}

export async function overviewPage(page, alive) {
  const [cards, flow, list] = [make('div', { class: 'cards' }), make('div'), make('div')];
  const problems = make('div');
  page.append(make('h1', {}, 'Overview'), problems, cards, flow, make('h2', {}, 'Objects'), list);
  await alive(async () => {
    const report = get('/v1/health');
    const [{ health }, running, sessions] = await Promise.all([report, jobs(report), objects('SELECT count(*) AS n FROM eddy_catalog.sessions')]);
    const rate = running.reduce((sum, job) => sum + job.rate, 0), bad = health.filter(object => object.severity > 0);
    problems.replaceChildren(...problemCards(bad));
    total.push(rate);
    total.splice(0, total.length - 60);
    const card = (label, value, kind) => make('div', { class: 'card' }, make('span', { class: 'soft' }, label), make('b', { class: kind }, value));
    cards.replaceChildren(
      card('Jobs', String(running.length)), card('Unhealthy', String(bad.length), bad.length ? 'bad' : 'good'),
      card('Rows a second', count(rate)), card('Sessions', String(sessions[0].n)), card('Rows in error', count(running.reduce((sum, job) => sum + Number(job.errors ?? 0), 0))),
    );
    flow.replaceChildren(trace(total, 'rows a second'));
    const byId = new Map(running.map(job => [job.id, job]));
    const number = name => ({ name, type: 'bigint' });
    const rows = health.map(object => {
      const job = byId.get(object.id);
      const counts = [job?.rate, job?.rows_in, job?.errors].map(value => (job ? count(value ?? 0) : ''));
      return [link(object), make('span', { class: object.severity ? 'bad' : 'good' }, object.status), `${(object.lag_ms / 1000).toFixed(1)} s`, object.kind, job?.status ?? '', ...counts];
    });
    list.replaceChildren(rows.length
      ? table(['name', 'health', number('lag'), 'kind', 'job', number('rows/s'), number('rows in'), number('errors')], rows, { label: 'Objects' })
      : make('p', { class: 'soft' }, 'Nothing yet. Create a table or a source, and a view over it.'));
  }, error => list.replaceChildren(failure(error)));
}

export async function errorsPage(page, alive) {
  const list = make('div');
  page.append(make('h1', {}, 'Errors'), make('p', { class: 'soft' }, 'The newest rows that could not be decoded or computed. REPLAY ERRORS decodes them again, after their table was altered.'), list);
  let before;
  await alive(async () => {
    const [{ errors }, running] = await Promise.all([get('/v1/errors?limit=200'), jobs()]);
    const text = JSON.stringify(errors);
    if (text === before) return;
    before = text;
    const names = new Map(running.map(job => [job.id, `"${job.schema}"."${job.name}"`]));
    const replay = error => {
      const name = names.get(error.job);
      if (!name || !error.payload) return '';
      return make('button', { type: 'button', onclick: () => edit(`REPLAY ERRORS OF ${name} WHERE id = ${error.id}`) }, 'Replay…');
    };
    const rows = errors.map(e => [e.time, names.get(e.job) ?? e.job, e.kind, e.source_position, e.payload ?? e.row, e.message, replay(e)]);
    list.replaceChildren(rows.length ? table(['time', 'job', 'kind', 'position', 'what', 'message', ''], rows, { label: 'Errors' }) : make('p', { class: 'good' }, 'None.'));
  }, error => list.replaceChildren(failure(error)));
}
