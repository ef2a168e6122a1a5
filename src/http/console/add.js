// Forms that upload a file or add a source, each with a preview.

import { get, sql } from './api.js';
import { button, failure, field, make, notices, select, table } from './dom.js';
import { edit } from './editor.js';
import { identifier, literal, pageOf } from './format.js';

const DETECT = ['', '(detect)'];
/** @type {Record<string, string[][]>} Each connector's options, with a label and an example. */
const CONNECTORS = {
  kafka: [['properties.bootstrap.server', 'Brokers', 'host:9092'], ['topic', 'Topic', 'orders'], ['connection', 'Connection (optional)', 'from CREATE CONNECTION']],
  file: [['path', 'Path or URL', '/data/*.csv'], ['connection', 'Connection (optional)', 'from CREATE CONNECTION']],
};

/** @param {string} name */
const input = (name, placeholder = '') => make('input', { name, placeholder, autocomplete: 'off' });

/** @param {...Node} fields */
const row = (...fields) => make('div', { class: 'row fields' }, ...fields);

/** The names and values of the controls that are filled in. @param {Element} part */
const filled = part => [...part.querySelectorAll('input'), ...part.querySelectorAll('select')].filter(control => control.value).map(({ name, value }) => [name, value]);

/** @param {...Node} more */
function formatOptions(...more) {
  return make('details', {}, make('summary', {}, 'Format options'), row(
    field('Date order', select('date_order', [DETECT, ['dmy', 'day first'], ['mdy', 'month first'], ['ymd', 'year first']])),
    field('Decimal separator', select('decimal_separator', [DETECT, ['.', 'point'], [',', 'comma']])),
    field('Delimiter', select('delimiter', [DETECT, [',', 'comma'], [';', 'semicolon'], ['\\t', 'tab'], ['|', 'pipe']])),
    field('Header', select('header', [DETECT, ['true', 'yes'], ['false', 'no']])),
    field('Lines above the header', input('skip_lines', '0')), field('Comment mark', input('comment', '#')),
    field('Rows end with a delimiter', select('trailing_delimiter', [DETECT, ['true', 'yes']])),
    field('Two-digit years start at', input('century_start', '1970')), field('Sheet', input('sheet')),
    field('Text for NULL', input('null', 'NA')), field('Encoding', input('encoding', 'win1252')), ...more));
}

/** @param {import('./api.js').Result[]} results */
function preview(results) {
  const { columns = [], rows = [] } = results.find(result => result.columns) ?? {};
  const notes = results.flatMap(notices).filter(note => !note.textContent?.startsWith('inferred columns'));
  return [...notes, table(columns.map(({ name, type }) => ({ name: `${name}\n${type}`, type })), rows, { label: 'Preview' })];
}

/** A panel whose controls are locked while it works. @param {string} id @param {string} title @param {HTMLDetailsElement} options */
function form(id, title, options) {
  const controls = make('fieldset'), out = make('div', { 'aria-live': 'polite' });
  /** @param {() => Promise<Node[]>} work */
  const run = async work => {
    const focused = document.activeElement;
    controls.disabled = true;
    out.replaceChildren(make('p', { class: 'soft' }, 'Reading…'));
    out.replaceChildren(...await work().catch(error => {
      options.open ||= /option/.test(`${error.message} ${error.hint}`);
      return [failure(error)];
    }));
    controls.disabled = false;
    if (focused instanceof HTMLElement) focused.focus({ preventScroll: true });
  };
  return { controls, run, element: make('section', { class: 'panel', id }, make('h2', {}, title), controls, out) };
}

/** @param {HTMLInputElement} name */
function required(name) {
  if (!name.value.trim()) throw new Error('Enter a name.');
  return name.value.trim();
}

/** @param {string} name @returns {Node[]} */
function open(name) {
  document.dispatchEvent(new CustomEvent('changed'));
  location.hash = pageOf({ schema: 'public', name });
  return [];
}

function uploadForm() {
  const file = make('input', { type: 'file' }), name = input('name'), options = formatOptions();
  const mode = select('mode', [['create', 'create the table'], ['append', 'append rows'], ['replace', 'replace all rows']]);
  const { controls, run, element } = form('upload', 'Upload a file', options);
  /** @param {boolean} isDryRun @returns {Promise<import('./api.js').Result>} */
  const send = isDryRun => {
    const body = file.files?.[0];
    if (!body) throw new Error('Choose a CSV, Excel, JSON, Parquet or Avro file.');
    const parameters = new URLSearchParams([['mode', mode.value], ['dry_run', String(isDryRun)], ...filled(options)]);
    if (body.name.includes('.')) parameters.set('format', body.name);
    return get(`/v1/tables/public.${encodeURIComponent(required(name))}/file?${parameters}`, { method: 'POST', body });
  };
  const show = () => file.files?.length && run(async () => preview([await send(true)]));
  file.addEventListener('change', () => {
    // A name that the user has typed stays.
    name.defaultValue = file.files?.[0]?.name.split('.')[0].toLowerCase().replace(/[^\p{L}\p{N}]+/gu, '_').replace(/^_|_$/g, '') ?? '';
  });
  controls.addEventListener('change', ({ target }) => (target === file || target instanceof HTMLSelectElement) && show());
  const load = button('Load', () => run(async () => send(false).then(() => open(required(name)))), 'first');
  controls.append(row(field('CSV, Excel, JSON, Parquet or Avro', file), field('Table', name), field('Action', mode), button('Preview', show), load), options);
  return element;
}

function sourceForm() {
  const name = input('name'), connector = select('connector', [['kafka', 'Kafka'], ['file', 'Files or a bucket']]), settings = row();
  const encoding = select('encode', [DETECT, ['JSON'], ['CSV'], ['XLSX'], ['AVRO'], ['PARQUET'], ['PROTOBUF']]);
  const kind = select('kind', [['TABLE', 'table (keeps the rows)'], ['SOURCE', 'source (only feeds views)']]);
  const options = formatOptions(field('Schema registry', input('schema.registry', 'http://host:8081')));
  const { controls, run, element } = form('source', 'Add a source', options);
  const showSettings = () => settings.replaceChildren(...CONNECTORS[connector.value].map(([option, label, example]) => field(label, input(option, example))));
  /** @param {string[][]} pairs */
  const listed = pairs => pairs.map(([option, value]) => `${option} = ${literal(value)}`).join(', ');
  /** @param {string} what @param {string} relation */
  const statement = (what, relation) => {
    const encode = encoding.value || (connector.value === 'kafka' ? 'JSON' : ''), format = filled(options);
    if (!encode && format.length) throw new Error('Choose a format for these options.');
    const clause = encode && `\nFORMAT PLAIN ENCODE ${encode}${format.length ? ` (${listed(format)})` : ''}`;
    return `CREATE ${what} ${identifier(relation)} (*)\nWITH (${listed([['connector', connector.value], ...filled(settings)])})${clause}`;
  };
  const show = async () => {
    const source = `preview_${Date.now()}`;
    return preview(await sql(`BEGIN; ${statement('SOURCE', source)}; SELECT * FROM ${source} LIMIT 20; ROLLBACK`));
  };
  const create = async () => sql(statement(kind.value, required(name))).then(() => open(required(name)));
  const toEditor = async () => { edit(statement(kind.value, required(name))); return []; };
  connector.addEventListener('change', showSettings);
  showSettings();
  controls.append(row(field('Connector', connector), field('Format', encoding), field('Name', name), field('Create a', kind)), settings, options,
    row(button('Preview', () => run(show)), button('Edit as SQL', () => run(toEditor)), button('Create', () => run(create), 'first')));
  return element;
}

/** @type {import('./main.js').Page} */
export async function addPage(page) {
  page.append(make('h1', {}, 'Add data'), uploadForm(), sourceForm());
}
