// Rejected rows, grouped by cause, and the statements that replay them.

import { get, objects } from './api.js';
import { button, failure, make, table } from './dom.js';
import { edit } from './editor.js';
import { count, identifier, literal, pathOf, qualified, shortened } from './format.js';
import { link } from './health.js';

/** @typedef {{job: number, kind: string, sqlstate: string, expression: ?string, rows: number, payloads: number, last: string, message: string}} ErrorGroup */
/** @typedef {import('./main.js').Relation} Relation */

const MAX_GROUPS = 100;
const GROUPS = `SELECT job, kind, sqlstate, expression, count(*) AS rows, count(payload) AS payloads, max(time) AS last, max(message) AS message
  FROM eddy_catalog.errors GROUP BY 1, 2, 3, 4 ORDER BY last DESC LIMIT ${MAX_GROUPS}`;

/** @param {ErrorGroup} group */
function condition({ job, kind, sqlstate, expression }) {
  return `job = ${job} AND kind = ${literal(kind)} AND sqlstate = ${literal(sqlstate)} AND expression ${expression === null ? 'IS NULL' : `= ${literal(expression)}`}`;
}

/** A payload as text, unless it is binary. @param {string} hex */
function readable(hex) {
  const bytes = Uint8Array.from(hex.slice(2).match(/../g) ?? [], pair => parseInt(pair, 16));
  return bytes.some(byte => byte < 9) ? hex : new TextDecoder().decode(bytes).trimEnd();
}

/** @param {ErrorGroup} group */
async function examples(group) {
  const found = await objects(`SELECT * FROM eddy_catalog.errors WHERE ${condition(group)} ORDER BY time DESC LIMIT 10`);
  const rows = found.map(error => [
    make('span', { class: 'code' }, shortened(error.payload === null ? error.row ?? '' : readable(error.payload), 1000)),
    error.message,
    (error.source_position ?? '').replace(/^\{|\}$|"/g, '').replaceAll(',', ', '),
  ]);
  return table(['record', 'error', 'position'], rows, { label: 'Latest records' });
}

/** The sources that a job reads, also through plain views. @param {Relation} reader @param {Map<number, Relation>} all @returns {Relation[]} */
function sourcesOf(reader, all) {
  const inputs = reader.depends_on.flatMap(id => all.get(id) ?? []);
  return [...new Set(inputs.flatMap(input => (input.kind === 'view' ? sourcesOf(input, all) : input.kind === 'source' ? [input] : [])))];
}

/** @param {ErrorGroup} group @param {Relation} job @param {Relation} origin a table or a source */
async function replayStatement(group, job, origin) {
  const isLate = group.kind === 'late', where = `\nWHERE ${condition(group)};`;
  const replay = isLate ? `REPLAY LATE ROWS OF ${qualified(job)}` : `REPLAY ERRORS OF ${qualified(origin)}`;
  if (origin.kind === 'table' && !isLate) return `-- First alter the table so that the records fit, or add INTO another table. Each run inserts them again.\n${replay}${where}`;
  /** @type {{columns: import('./api.js').Column[]}} */
  const { columns } = await get(`/v1/${origin.kind}s/${pathOf(origin)}`);
  const list = columns.map(({ name, type }) => `${identifier(name)} ${name === group.expression && !isLate ? 'text' : type}`).join(', ');
  const target = qualified({ ...origin, name: `${origin.name}_replayed` });
  return `-- Each run inserts the records again.\nCREATE TABLE IF NOT EXISTS ${target} (${list});\n${replay} INTO ${target}${where}`;
}

/** A group's panel, and the line in it that changes. @param {ErrorGroup} group @param {Relation} job @param {Map<number, Relation>} all */
function groupPanel(group, job, all) {
  const figures = make('span', { class: 'soft' }), records = make('div');
  const details = make('details', { ontoggle: async () => records.replaceChildren(await examples(group).catch(failure)) }, make('summary', {}, 'Latest records'), records);
  const isReplayable = group.kind === 'late' || (group.kind === 'decode' && group.payloads > 0);
  const origins = !isReplayable ? [] : job.kind === 'table' ? [job] : sourcesOf(job, all);
  const buttons = origins.map(origin => button(origins.length > 1 ? `Replay ${origin.name}…` : 'Replay…', () => replayStatement(group, job, origin).then(edit, error => details.before(failure(error)))));
  const heading = make('div', { class: 'heading' }, make('h2', {}, link(job), ' ', figures), ...buttons);
  return { figures, element: make('section', { class: 'panel' }, heading, make('p', { class: 'notice' }, group.message), details) };
}

/** @type {import('./main.js').Page} */
export async function errorsPage(page, alive) {
  const summary = make('p', { class: 'soft' });
  page.append(make('h1', {}, 'Errors'), summary);
  /** @type {Map<string, ReturnType<typeof groupPanel>>} Panels stay in place while they are read. */
  const panels = new Map();
  await alive(async () => {
    /** @type {[ErrorGroup[], {relations: Relation[]}]} */
    const [groups, { relations }] = await Promise.all([objects(GROUPS), get('/v1/graph')]);
    const all = new Map(relations.map(relation => [relation.id, relation])), current = new Set(groups.map(condition));
    summary.textContent = groups.length ? `Rejected rows by cause${groups.length === MAX_GROUPS ? `: the latest ${MAX_GROUPS}` : ''}.` : 'No row has been rejected in the jobs whose errors you may see.';
    for (const group of groups) {
      const job = all.get(group.job);
      if (!job) continue;
      const panel = panels.get(condition(group)) ?? groupPanel(group, job, all);
      if (!panel.element.parentNode) page.append(panel.element);
      panel.figures.textContent = `${count(group.rows)} × ${group.kind}, last at ${new Date(group.last).toLocaleString()}`;
      panels.set(condition(group), panel);
    }
    panels.forEach((panel, key) => { panel.element.hidden = !current.has(key); });
  });
}
