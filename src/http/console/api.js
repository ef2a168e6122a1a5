// Requests to the server. Whole numbers beyond 2^53 stay as they were written: JavaScript would round them.

/** @typedef {{name: string, type: string}} Column */
/** @typedef {{tag: string, columns: Column[], rows: any[][], notices?: {code: string, message: string}[]}} Result */

const LONG = /"(?:[^"\\]|\\.)*"|(?<![\d.eE+-])-?\d{16,}(?![\d.eE])/g;

/** @param {string} text */
export function parse(text) {
  return JSON.parse(text.replace(LONG, part => (part[0] === '"' || Number.isSafeInteger(Number(part)) ? part : `"${part}"`)));
}

/** An error of the server, as its clients see it. */
export class Failure extends Error {
  /** @param {{message: string}} error */
  constructor(error) {
    super(error.message);
    Object.assign(this, error);
  }
}

/** @param {string} path @param {RequestInit} [options] */
export async function get(path, options) {
  const response = await fetch(path, options);
  const answer = parse(await response.text());
  if (answer.error) throw new Failure(answer.error);
  return answer;
}

export const READ_ONLY = { default_transaction_read_only: 'on' };

/**
 * Runs statements; `signal` ends them.
 * @param {string} text
 * @param {{signal?: AbortSignal, params?: unknown[], settings?: Record<string, string>}} [options]
 * @returns {Promise<Result[]>}
 */
export async function sql(text, { signal, params, settings } = {}) {
  const body = JSON.stringify({ sql: text, params, settings });
  const answer = await get('/v1/sql', { method: 'POST', headers: { 'content-type': 'application/json' }, body, signal });
  return answer.results;
}

/**
 * The rows of a query as CSV for a spreadsheet, which shows text such as =1+1 instead of running it. The query can change nothing.
 * @param {string} text
 */
export async function csv(text) {
  const body = JSON.stringify({ sql: text, settings: READ_ONLY });
  const headers = { 'content-type': 'application/json', accept: 'text/csv; escape_formulas=true' };
  const response = await fetch('/v1/sql', { method: 'POST', headers, body });
  if (!response.ok) throw new Failure(parse(await response.text()).error);
  // Without the byte order mark Excel does not read UTF-8.
  return new Blob(['\ufeff', await response.blob()], { type: 'text/csv' });
}

/**
 * The rows of a statement as they arrive.
 * @param {string} text
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Record<string, unknown>[]>}
 */
export async function* stream(text, signal) {
  const response = await fetch('/v1/sql', { method: 'POST', headers: { 'content-type': 'text/plain', accept: 'application/x-ndjson' }, body: text, signal });
  if (!response.ok) throw new Failure(parse(await response.text()).error);
  const reader = /** @type {ReadableStream<BufferSource>} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = '', part; !(part = await reader.read()).done;) {
    const lines = (rest + part.value).split('\n');
    rest = lines.pop() ?? '';
    const rows = lines.map(parse);
    if (lines.at(-1)?.startsWith('{"error":')) throw new Failure(rows.at(-1).error);
    if (rows.length) yield rows;
  }
}

/** The rows of one query as objects. @param {string} text @param {unknown[]} [params] @returns {Promise<any[]>} */
export async function objects(text, params) {
  const [{ columns, rows }] = await sql(text, { params });
  return rows.map(row => Object.fromEntries(columns.map((column, i) => [column.name, row[i]])));
}
