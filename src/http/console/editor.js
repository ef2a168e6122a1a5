// The SQL page: runs statements, and shows their results as tables, charts or a stream.

import { csv, sql, stream } from './api.js';
import { button, failure, make, notices, table, update } from './dom.js';
import { identifier, shortened } from './format.js';
import { chartBuilder } from './live-chart.js';
import { statements } from './statements.js';
import { StoredList } from './storage.js';

const KEPT_STATEMENTS = 100;
const MAY_HAVE_CREDENTIALS = /password|secret|token|credential|authorization|header\.|[._]key\b|:\/\//i;
const SHOWN_CHANGES = 200;
/** @type {StoredList<string>} */
const history = new StoredList('eddyline.history');

/** The editor's text, which outlasts the page. */
let draft = '';

/** Opens the SQL page with a text. @param {string} text */
export function edit(text) {
  draft = text;
  location.hash = '#/sql';
}

/** Both run the query again. @param {string} text @param {import('./api.js').Column[]} columns */
function queryActions(text, columns) {
  const save = async () => {
    const link = make('a', { href: URL.createObjectURL(await csv(text)), download: 'result.csv' });
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
  };
  const chart = button('Chart', () => {
    chart.disabled = true;
    const named = columns.map((column, at) => (columns.findIndex(({ name }) => name === column.name) < at ? { ...column, name: `${column.name} (${at + 1})` } : column));
    const from = `(SELECT * FROM (${statements(text)[0]}) q (${named.map(({ name }) => identifier(name)).join(', ')}))`;
    actions.after(chartBuilder(shortened(text, 60), from, named));
  });
  /** @type {HTMLElement} */
  const actions = make('div', { class: 'row' }, chart, button('Download CSV', () => save().catch(error => actions.after(failure(error)))));
  return actions;
}

/** @param {string} text @param {AbortSignal} signal @param {Element} out */
async function showResults(text, signal, out) {
  const start = performance.now(), results = await sql(text, { signal });
  const parts = results.flatMap(result => [
    ...(result.columns ? [table(result.columns, result.rows, { label: 'Result' })] : []), ...notices(result), make('p', { class: 'soft' }, result.tag),
  ]);
  parts.at(-1)?.append(` · ${Math.round(performance.now() - start)} ms`);
  out.replaceChildren(...parts);
  if (/^(SET|PREPARE|DECLARE)/.test(results.at(-1)?.tag ?? '')) out.append(make('p', { class: 'notice' }, 'This lasts only for one run. Run it together with the statements that need it.'));
  if (results.length === 1 && results[0].tag.startsWith('SELECT') && results[0].columns) out.prepend(queryActions(text, results[0].columns));
}

/** @param {string} text @param {AbortSignal} signal @param {Element} out */
async function showChanges(text, signal, out) {
  /** @type {Record<string, unknown>[]} */
  let latest = [];
  let received = 0;
  out.replaceChildren(make('p', { class: 'soft' }, 'Waiting for changes…'));
  for await (const rows of stream(text, signal)) {
    [latest, received] = [[...rows.reverse(), ...latest].slice(0, SHOWN_CHANGES), received + rows.length];
    update(out, make('p', { class: 'soft' }, `Changes: ${received}, the latest first`), table(Object.keys(latest[0]), latest.map(Object.values), { label: 'Changes' }));
  }
}

/** @type {import('./main.js').Page} */
export async function sqlPage(page) {
  const { codeEditor } = await import('./code-editor.js');
  const host = make('div', { id: 'sql' }), out = make('div', { id: 'out', 'aria-live': 'polite' }), past = make('select', { 'aria-label': 'History' });
  const fillPast = () => past.replaceChildren(make('option', { value: '' }, 'History'), ...history.read().map(text => make('option', { value: text }, shortened(text, 80))));
  /** @type {AbortController | undefined} */
  let running;

  const run = async (prefix = '') => {
    const { from, to, empty } = view.state.selection.main, text = empty ? draft : view.state.sliceDoc(from, to);
    if (!text.trim() || running) return;
    const controller = running = new AbortController(), isFeed = /^subscribe\b/i.test(prefix + statements(text).at(-1));
    if (isFeed) addEventListener('hashchange', () => controller.abort(), { once: true });
    [go.disabled, explain.disabled, stop.disabled] = [true, true, false];
    out.replaceChildren(make('p', { class: 'soft' }, 'Running…'));
    try {
      await (isFeed ? showChanges : showResults)(prefix ? statements(text).map(statement => prefix + statement).join(';\n') : text, controller.signal, out);
      // Credentials are not kept in the browser.
      if (!prefix && !MAY_HAVE_CREDENTIALS.test(text)) history.write([text, ...history.read().filter(other => other !== text)].slice(0, KEPT_STATEMENTS));
    } catch (/** @type {any} */ error) {
      out.firstElementChild?.replaceWith(failure(error));
      if (error.position && !prefix) {
        // Positions count characters from 1.
        const before = [...text].slice(0, error.position - 1).join(''), lines = before.split('\n');
        out.prepend(make('pre', { class: 'exact' }, `${text.split('\n')[lines.length - 1]}\n${' '.repeat(lines.at(-1)?.length ?? 0)}^`));
        view.dispatch({ selection: { anchor: Math.min(draft.length, (empty ? 0 : from) + before.length) }, scrollIntoView: true });
        view.focus();
      }
    }
    running = undefined;
    [go.disabled, explain.disabled, stop.disabled] = [false, false, true];
    fillPast();
    if (/\b(create|alter|drop)\b/i.test(text)) {
      refreshNames();
      document.dispatchEvent(new CustomEvent('changed'));
    }
  };
  const go = button('Run', () => run(), 'first'), explain = button('Explain', () => run('EXPLAIN ')), stop = button('Cancel', () => running?.abort());
  stop.disabled = true;
  past.addEventListener('change', () => {
    view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: past.value } });
    past.value = '';
    view.focus();
  });
  fillPast();
  const keys = make('span', { class: 'soft' }, 'Ctrl-Enter runs the text or the selection');
  page.append(make('h1', {}, 'SQL'), host, make('div', { class: 'row' }, go, explain, stop, past, keys), out);
  const { view, refreshNames } = codeEditor(host, draft, { run, changed: text => { draft = text; } });
}
