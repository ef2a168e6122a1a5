// Requests to the server. Whole numbers beyond 2^53 stay as they were written: JavaScript would round them.

const LONG = /"(?:[^"\\]|\\.)*"|(?<![\d.eE+-])-?\d{16,}(?![\d.eE])/g;

export function parse(text) {
  return JSON.parse(text.replace(LONG, part => (part[0] === '"' || Number.isSafeInteger(Number(part)) ? part : `"${part}"`)));
}

/** An error of the server, as its clients see it. */
export class Failure extends Error {
  constructor(error) {
    super(error.message);
    Object.assign(this, error);
  }
}

export async function get(path, options) {
  const response = await fetch(path, options);
  const answer = parse(await response.text());
  if (answer.error) throw new Failure(answer.error);
  return answer;
}

/** Runs statements; `signal` ends them. */
export async function sql(text, { signal, params } = {}) {
  const body = JSON.stringify({ sql: text, ...(params && { params }) });
  const answer = await get('/v1/sql', { method: 'POST', headers: { 'content-type': 'application/json' }, body, signal });
  return answer.results;
}

/** The rows of a query as CSV for a spreadsheet, which shows text such as =1+1 instead of running it. The query can change nothing. */
export async function csv(text) {
  const body = JSON.stringify({ sql: text, settings: { default_transaction_read_only: 'on' } });
  const headers = { 'content-type': 'application/json', accept: 'text/csv; escape_formulas=true' };
  const response = await fetch('/v1/sql', { method: 'POST', headers, body });
  if (!response.ok) throw new Failure(parse(await response.text()).error);
  // Without the byte order mark Excel does not read UTF-8.
  return new Blob(['\ufeff', await response.blob()], { type: 'text/csv' });
}

/** The rows of one query as objects. */
export async function objects(text, params) {
  const [{ columns, rows }] = await sql(text, { params });
  return rows.map(row => Object.fromEntries(columns.map((column, i) => [column.name, row[i]])));
}
