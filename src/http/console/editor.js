// SQL: run, cancel, explain; what was run before.

import { csv, sql } from './api.js';
import { failure, make, table } from './dom.js';

const KEY = 'eddyline.history', KEPT = 100;

const history = () => { try { return JSON.parse(localStorage.getItem(KEY)) ?? []; } catch { return []; } };

function remember(text) {
  const all = [text, ...history().filter(other => other !== text)].slice(0, KEPT);
  try { localStorage.setItem(KEY, JSON.stringify(all)); } catch { /* Without a place to keep it there is no history. */ }
}

/** What was typed last, while other pages are looked at. */
let draft = '';

/** Puts a text into the editor of the next SQL page. */
export function edit(text) {
  draft = text;
  location.hash = '#/sql';
}

/** Runs a query again and saves all its rows. */
function downloadButton(text) {
  const button = make('button', { type: 'button', id: 'download', onclick: async () => {
    button.disabled = true;
    try {
      const link = make('a', { href: URL.createObjectURL(await csv(text)), download: 'result.csv' });
      link.click();
      setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
    } catch (error) {
      button.after(failure(error));
    }
    button.disabled = false;
  } }, 'Download CSV');
  return button;
}

export function sqlPage(page) {
  const input = make('textarea', { id: 'sql', spellcheck: 'false', 'aria-describedby': 'keys', oninput: () => { draft = input.value; } });
  const out = make('div', { id: 'out', 'aria-live': 'polite' });
  const past = make('select', { 'aria-label': 'Statements run before', onchange: () => { if (past.value) { input.value = draft = past.value; past.value = ''; input.focus(); } } });
  const fillPast = () => past.replaceChildren(make('option', { value: '' }, 'History'), ...history().map(text => make('option', { value: text }, text.slice(0, 80))));
  let running;

  const run = async prefix => {
    const [from, to] = [input.selectionStart, input.selectionEnd];
    const text = from < to ? input.value.slice(from, to) : input.value;
    if (!text.trim() || running) return;
    running = new AbortController();
    [go.disabled, explain.disabled, stop.disabled] = [true, true, false];
    out.replaceChildren(make('p', { class: 'soft' }, 'Running…'));
    const start = performance.now();
    try {
      const results = await sql(prefix + text, { signal: running.signal });
      if (!prefix) remember(text);
      const answers = results.flatMap(result => [
        result.columns && table(result.columns, result.rows, { label: 'Result' }),
        ...(result.notices ?? []).map(notice => make('p', { class: 'soft' }, notice.message)),
        make('p', { class: 'soft' }, result.tag),
      ]);
      if (!prefix && results.length === 1 && results[0].tag.startsWith('SELECT') && results[0].columns) answers.push(downloadButton(text));
      out.replaceChildren(...answers.filter(Boolean), make('p', { class: 'soft' }, `${Math.round(performance.now() - start)} ms`));
    } catch (error) {
      out.replaceChildren(failure(error));
      // Positions count characters, the first one is 1.
      if (error.position && !prefix) {
        const before = [...text].slice(0, error.position - 1).join(''), line = before.split('\n').length - 1, column = before.length - (before.lastIndexOf('\n') + 1);
        out.prepend(make('pre', { class: 'exact' }, `${text.split('\n')[line]}\n${' '.repeat(column)}^`));
        input.focus();
        const at = (from < to ? from : 0) + before.length;
        input.setSelectionRange(at, at);
      }
    }
    running = undefined;
    [go.disabled, explain.disabled, stop.disabled] = [false, false, true];
    fillPast();
    page.dispatchEvent(new CustomEvent('changed', { bubbles: true }));
  };
  const go = make('button', { type: 'button', class: 'first', id: 'run', onclick: () => run('') }, 'Run');
  const explain = make('button', { type: 'button', onclick: () => run('EXPLAIN ') }, 'Explain');
  const stop = make('button', { type: 'button', id: 'stop', disabled: true, onclick: () => running?.abort() }, 'Cancel');
  input.value = draft;
  input.addEventListener('keydown', event => {
    if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) { event.preventDefault(); run(''); }
  });
  fillPast();
  page.append(
    make('h1', {}, make('label', { for: 'sql' }, 'SQL')), input,
    make('div', { class: 'row' }, go, explain, stop, past, make('span', { id: 'keys', class: 'soft' }, 'Ctrl-Enter runs the text, or what is selected of it')), out,
  );
  input.focus();
}
