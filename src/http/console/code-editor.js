// CodeMirror, with this server's SQL and names.

import { objects } from './api.js';
import * as cm from './vendor/codemirror.js';

const COLUMNS = `SELECT nspname, relname, array_agg(attname::text ORDER BY attnum) AS columns
  FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind <> 'i' GROUP BY 1, 2`;
const dialect = cm.SQLDialect.define({
  ...cm.PostgreSQL.spec,
  keywords: `${cm.PostgreSQL.spec.keywords} append connector debezium emit encode errors flush hop parquet pause plain recover replay resume secret sink subscribe tumble upsert watermark`,
});
const highlighting = cm.HighlightStyle.define([
  { tag: cm.tags.keyword, color: 'var(--accent)' },
  { tag: cm.tags.string, color: 'var(--good)' },
  { tag: [cm.tags.number, cm.tags.bool, cm.tags.null, cm.tags.typeName], color: 'var(--warn)' },
  { tag: cm.tags.comment, color: 'var(--soft)', fontStyle: 'italic' },
]);
const theme = cm.EditorView.theme({
  '&': { maxHeight: '50vh', fontSize: '13px' },
  '&.cm-focused': { outline: 'none' },
  '.cm-scroller': { fontFamily: 'ui-monospace, monospace', lineHeight: '1.6' },
  '.cm-content': { minHeight: '10rem', caretColor: 'var(--text)' },
  '.cm-gutters': { background: 'transparent', color: 'var(--soft)', borderColor: 'var(--line)' },
  '.cm-placeholder': { color: 'var(--soft)' },
  '.cm-tooltip': { background: 'var(--back)', borderColor: 'var(--line)' },
});

/** @param {{nspname: string, relname: string, columns: string[]}[]} relations */
function language(relations) {
  const schema = Object.fromEntries(relations.map(({ nspname, relname, columns }) => [[nspname, relname].map(name => name.replaceAll('.', '\\.')).join('.'), columns]));
  /** The columns of the relations that the text names. @type {import('@codemirror/autocomplete').CompletionSource} */
  const autocomplete = context => {
    const word = context.matchBefore(/[\w.'"]+/), words = new Set(context.state.doc.toString().split(/\W+/));
    if (!word || /\W/.test(word.text)) return null;
    const names = relations.filter(relation => words.has(relation.relname)).flatMap(relation => relation.columns);
    return { from: word.from, options: names.filter(name => /^[a-z_\d]+$/.test(name)).map(label => ({ label, type: 'property', boost: 1 })) };
  };
  return [cm.sql({ dialect, schema, defaultSchema: 'public', upperCaseKeywords: true }), dialect.language.data.of({ autocomplete })];
}

/** @param {HTMLElement} host @param {string} doc @param {{run: () => void, changed: (text: string) => void}} handlers */
export function codeEditor(host, doc, { run, changed }) {
  const names = new cm.Compartment();
  // In a shadow root CodeMirror needs no inline style sheet, which the content security policy forbids.
  const root = host.attachShadow({ mode: 'open' });
  const view = new cm.EditorView({ doc, root, parent: root, extensions: [
    cm.keymap.of([{ key: 'Mod-Enter', run: editor => { cm.closeCompletion(editor); run(); return true; } }, ...cm.defaultKeymap, ...cm.historyKeymap]),
    cm.history(), cm.lineNumbers(), cm.bracketMatching(), cm.autocompletion({ icons: false }), cm.syntaxHighlighting(highlighting), theme,
    cm.placeholder('SELECT …'), cm.EditorView.lineWrapping, cm.EditorView.contentAttributes.of({ 'aria-label': 'SQL' }), names.of(language([])),
    cm.EditorView.updateListener.of(update => update.docChanged && changed(update.state.doc.toString())),
  ] });
  addEventListener('hashchange', () => view.destroy(), { once: true });
  // Without the names, keywords are still completed.
  const refreshNames = () => objects(COLUMNS).then(relations => view.dispatch({ effects: names.reconfigure(language(relations)) }), () => {});
  refreshNames();
  view.focus();
  return { view, refreshNames };
}
