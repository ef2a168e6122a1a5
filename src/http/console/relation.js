// One relation: its rows as they change, what it is made of, how fast it flows.

import { get, objects, sql } from './api.js';
import { count, failure, make, size, table, trace } from './dom.js';
import { edit } from './editor.js';
import { around, draw, fragmentBoxes, relationBoxes } from './graph.js';
import { ages, jobs, rates } from './rates.js';

const FAMILIES = { table: 'tables', source: 'sources', sink: 'sinks', view: 'views', 'materialized view': 'views' };
const ROWS = 50;
const quote = name => `"${name.replaceAll('"', '""')}"`;

export async function relationPage(page, alive, full) {
  const dot = full.indexOf('.'), [schema, name] = [full.slice(0, dot), full.slice(dot + 1)];
  const { relations } = await get('/v1/graph');
  const relation = relations.find(r => r.schema === schema && r.name === name);
  if (!relation) {
    page.append(make('h1', {}, name), make('p', {}, 'There is no such relation any more.'));
    return;
  }
  const family = FAMILIES[relation.kind], path = family && `/v1/${family}/${encodeURIComponent(schema === 'public' ? name : full)}`;
  const [figures, speed, rows, flow, inside, more] = [make('div', { class: 'cards' }), make('div', { class: 'row' }), make('div', { id: 'rows' }), make('div'), make('div', { id: 'fragments' }), make('div')];
  let order = '';
  page.append(make('h1', {}, name, make('span', { class: 'soft' }, ` ${relation.kind} in ${schema}`)), figures, speed);
  if (['table', 'view', 'materialized view'].includes(relation.kind)) page.append(make('h2', {}, `Rows, the first ${ROWS}`), rows);
  const time = make('div', { id: 'watermarks' });
  page.append(time, make('h2', {}, 'Reads and is read by'), flow, inside, more);

  if (path) {
    const about = await get(path);
    const definition = about.definition || 'none';
    // Rows stay where they are while others come and go.
    if (about.key.length) order = `&order=${encodeURIComponent(about.key.join(','))}`;
    more.append(
      make('h2', {}, 'Definition'), make('pre', {}, definition),
      make('div', { class: 'row' },
        make('button', { type: 'button', onclick: () => edit(`SELECT * FROM ${quote(schema)}.${quote(name)} LIMIT 100`) }, 'Query it'),
        relation.kind === 'materialized view' && make('button', { type: 'button', onclick: async () => {
          try { more.append(make('pre', {}, (await sql(`EXPLAIN ${definition}`))[0].rows.map(row => row[0]).join('\n'))); } catch (error) { more.append(failure(error)); }
        } }, 'Plan') || undefined),
      make('h2', {}, 'Columns'), table(['name', 'type', 'nullable'], about.columns.map(c => [c.name, c.type, c.nullable ? 'yes' : 'no']), { label: 'Columns' }),
    );
  }

  let before;
  const look = async () => {
    const answer = await get(`${path}/rows?limit=${ROWS}${order}`);
    const texts = answer.rows.map(row => JSON.stringify(row)), old = before;
    // Drawn again only if something is new: who selects text keeps it.
    if (!old || texts.length !== old.size || texts.some(text => !old.has(text))) {
      rows.replaceChildren(table(answer.columns, answer.rows, { changed: row => old && !old.has(JSON.stringify(row)), label: `Rows of ${name}` }));
    }
    before = new Set(texts);
  };
  if (rows.isConnected && relation.kind !== 'view') follow(`${path}/changes?from=now`, rows, look);
  await alive(async () => {
    const running = await jobs(), job = running.find(other => other.id === relation.id);
    const card = (label, value) => make('div', { class: 'card' }, make('span', { class: 'soft' }, label), make('b', {}, value));
    if (job) {
      figures.replaceChildren(card('State', job.progress ? `${job.status}: ${job.progress}` : job.status), card('Rows a second', count(job.rate)), card('Rows in', count(job.rows_in ?? 0)), card('Errors', count(job.errors ?? 0)));
      speed.replaceChildren(trace(rates(job.id), 'rows a second'), trace(ages(job.id), 'lag', ' s'));
      const fragments = (await fragmentBoxes(await get('/v1/graph'))).filter(b => b.job === job.id), number = name => ({ name, type: 'bigint' });
      const cells = fragments.map(b => [b.name, b.shards, count(b.rate), `${b.busy} %`, `${b.blocked} %`, size(b.size)]);
      const heads = ['operators', number('shards'), number('rows/s'), number('busy'), number('held up'), number('state')];
      inside.replaceChildren(make('h2', {}, 'Fragments'), draw(fragments), table(heads, cells, { label: 'Fragments' }));
    }
    time.replaceChildren(...await watermarks(relation));
    flow.replaceChildren(draw(around(relationBoxes(relations, running), relation.id)));
    // Others tell when they change.
    if (rows.isConnected && (relation.kind === 'view' || !before)) await look();
  }, error => rows.replaceChildren(failure(error)));
}

/** The watermarks of a job, or those of a source in the jobs that read it. */
async function watermarks({ id, name, kind }) {
  const [column, value] = kind === 'source' ? ['relation', name] : ['job', id];
  const found = await objects(`SELECT * FROM eddy_catalog.watermarks WHERE ${column} = $1`, [value]);
  if (!found.length) return [];
  const cells = found.map(w => [
    w.name, `${w.relation}.${w.column_name}`, w.watermark ?? w.value ?? '', w.lag_seconds == null ? '' : `${Number(w.lag_seconds).toFixed(1)} s`,
    w.status, w.held_by ? `${w.held_by} (${w.held_by_split})` : '', count(w.late_rows),
  ]);
  return [make('h2', {}, 'Watermarks'), table(['in', 'column', 'watermark', 'lag', 'status', 'held by', 'late rows'], cells, { label: 'Watermarks' })];
}

/** Looks again soon after each commit that has changed something, for as long as the element is shown. */
function follow(path, element, look) {
  const feed = new EventSource(path);
  let waiting;
  const told = ({ type }) => {
    if (!element.isConnected) return feed.close();
    if (type === 'changes') waiting ??= setTimeout(() => { waiting = undefined; look().catch(error => element.replaceChildren(failure(error))); }, 100);
  };
  for (const type of ['changes', 'progress']) feed.addEventListener(type, told);
  feed.addEventListener('end', () => feed.close());
}
