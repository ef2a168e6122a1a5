// A client of the REST API. eddyline.d.ts describes it.

/** @import { ConnectOptions, LiveOptions, Row } from './eddyline.js' */
/** @typedef {{event: string, epoch_str: string, warning?: string, definition?: string, rows?: Row[], changes?: {op: string, row: Row, old?: Row}[], error?: any}} FeedEvent */

/** The server sends an event every 10 s. */
const SILENCE_MS = 35_000;
const MIN_BACKOFF_MS = 250;
const MAX_BACKOFF_MS = 10_000;
/** SQLSTATE classes that a retry does not cure. */
const PERMANENT = /^(0A|08P01|2[1258]|3[DF]|42|54)/;
const UNCOMMITTED = '25001';
const STRING_OR_LONG = /"(?:[^"\\]|\\.)*"|(?<![\d.eE+-])-?\d{16,}(?![\d.eE])/g;

export class EddylineError extends Error {
  /** @param {{code: string, message: string, hint?: string}} error */
  constructor({ code, message, hint }) {
    super(message);
    this.name = 'EddylineError';
    this.code = code;
    this.hint = hint;
  }
}

/** @param {string} text */
const parse = text => JSON.parse(text.replace(STRING_OR_LONG, part => (part[0] === '"' || Number.isSafeInteger(Number(part)) ? part : `"${part}"`)));

/** Writes as text what JSON has no value for. @this {any} @param {string} key @param {unknown} value */
function lossless(key, value) {
  const own = this[key] instanceof ArrayBuffer ? new Uint8Array(this[key]) : this[key];
  if (own instanceof Uint8Array) return `\\x${Array.from(own, byte => byte.toString(16).padStart(2, '0')).join('')}`;
  if (ArrayBuffer.isView(own)) return Object.values(own);
  return typeof own === 'bigint' || ((typeof own === 'number' || own instanceof Date) && !Number.isFinite(Number(own))) ? String(own) : value;
}

/** @param {number} millis @param {AbortSignal} signal @returns {Promise<void>} */
function sleep(millis, signal) {
  return new Promise(resolve => {
    const wake = () => { clearTimeout(timer); signal.removeEventListener('abort', wake); resolve(); };
    const timer = setTimeout(wake, signal.aborted ? 0 : millis);
    signal.addEventListener('abort', wake);
  });
}

class Transport {
  /** @param {string} url @param {ConnectOptions} options */
  constructor(url, options) {
    this.url = url.replace(/\/$/, '');
    this.options = options;
  }

  /** @param {string} path @param {Record<string, string | undefined>} parameters @param {RequestInit} request */
  async send(path, parameters, request) {
    const { token, database } = this.options, headers = new Headers(request.headers);
    if (token) headers.set('authorization', `Bearer ${typeof token === 'string' ? token : await token()}`);
    const query = new URLSearchParams(Object.entries({ database, ...parameters }).flatMap(([name, value]) => (value ? [[name, value]] : [])));
    const response = await fetch(`${this.url}/v1/${path}?${query}`, { ...request, headers });
    if (response.ok) return response;
    const problem = await response.json().catch(() => ({}));
    throw problem.error?.code ? new EddylineError(problem.error) : new Error(`HTTP status ${response.status}`);
  }

  /** @param {{sql: string, params?: unknown[], settings?: object}} statement @param {AbortSignal} [signal] @returns {Promise<any[]>} */
  async query(statement, signal) {
    const body = JSON.stringify({ ...statement, shape: 'objects' }, lossless);
    const response = await this.send('sql', {}, { method: 'POST', headers: { 'content-type': 'application/json' }, body, signal });
    /** @type {{rows?: any[], notices?: {code: string, message: string}[]}} */
    const { rows = [], notices } = parse(await response.text()).results.at(-1) ?? {};
    const rollback = notices?.find(({ code }) => code === UNCOMMITTED);
    if (rollback) throw new EddylineError(rollback);
    return rows;
  }

  /**
   * The events of one connection, grouped by commit. It ends only with an error.
   * @param {string} relation @param {Record<string, string | undefined>} start @param {AbortSignal} signal
   */
  async *commits(relation, start, signal) {
    const connection = new AbortController(), abort = () => connection.abort();
    signal.addEventListener('abort', abort);
    let timer = setTimeout(abort, SILENCE_MS);
    try {
      const ticket = await this.options.ticket?.(relation);
      const { body } = await this.send(`views/${encodeURIComponent(relation)}/changes`, { ...start, ticket }, { signal: connection.signal });
      const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
      /** @type {FeedEvent[]} */
      const events = [];
      for (let rest = '', part; (part = await reader?.read()) && !part.done;) {
        clearTimeout(timer);
        timer = setTimeout(abort, SILENCE_MS);
        const blocks = (rest + part.value).split('\n\n');
        rest = blocks.pop() ?? '';
        for (const block of blocks.filter(text => text.includes('data: '))) {
          const event = parse(block.slice(block.indexOf('data: ') + 6));
          // The next connection shows whether the cause lasts: a replaced view has a new feed.
          if (event.event === 'end') throw new Error(event.error.message);
          events.push(event);
          if (block.startsWith('id: ')) yield events.splice(0);
        }
      }
      throw new Error('the connection was closed');
    } finally {
      clearTimeout(timer);
      signal.removeEventListener('abort', abort);
      abort();
    }
  }
}

/** Retries the work of one subscription, and reports its status. */
class Supervisor {
  #closing = new AbortController();
  #backoff = MIN_BACKOFF_MS;
  #status = '';
  #options;

  /** @param {LiveOptions<any>} options */
  constructor(options) {
    this.#options = options;
  }

  /** @param {'live' | 'stalled' | 'reconnecting' | 'failed'} status @param {Error} [cause] */
  #report(status, cause) {
    if (status !== this.#status && !this.#closing.signal.aborted) this.#options.onStatus?.(status, cause);
    this.#status = status;
  }

  /** @param {Row[] | undefined} rows if they have changed @param {string} [warning] */
  publish(rows, warning) {
    this.#backoff = MIN_BACKOFF_MS;
    // An exception of the application's is not one of the connection.
    if (rows) queueMicrotask(() => this.#closing.signal.aborted || this.#options.onRows(rows));
    if (warning) this.#report('stalled', new Error(warning)); else this.#report('live');
  }

  /** @param {(signal: AbortSignal) => Promise<unknown>} work */
  start(work) {
    this.#repeat(work);
    return { close: () => this.#closing.abort() };
  }

  /** @param {(signal: AbortSignal) => Promise<unknown>} work */
  async #repeat(work) {
    for (const { signal } = this.#closing; !signal.aborted; this.#backoff = Math.min(2 * this.#backoff, MAX_BACKOFF_MS)) {
      const attempt = new AbortController();
      signal.addEventListener('abort', () => attempt.abort(), { signal: attempt.signal });
      const error = await work(attempt.signal).then(() => undefined, cause => cause);
      attempt.abort();
      if (error instanceof EddylineError && PERMANENT.test(error.code)) {
        if (!this.#options.onStatus) throw error;
        return this.#report('failed', error);
      }
      this.#report('reconnecting', error);
      await sleep(this.#backoff * (0.5 + Math.random() / 2), signal);
    }
  }
}

/** A multiset: a view may have equal rows. */
class RowSet {
  /** @type {Map<string, Row[]>} */
  #rows = new Map();
  /** @type {string | undefined} */
  #columns;
  /** @type {string | undefined} */
  #definition;

  /** @param {Row} row */
  #insert(row) {
    const columns = Object.keys(row).join('\0'), key = JSON.stringify(row);
    if (columns !== (this.#columns ??= columns)) throw new Error('the columns have changed');
    if (!this.#rows.get(key)?.push(row)) this.#rows.set(key, [row]);
  }

  /** @param {Row} row */
  #delete(row) {
    const key = JSON.stringify(row), copies = this.#rows.get(key);
    if (!copies?.pop()) throw new Error('the columns have changed');
    if (!copies.length) this.#rows.delete(key);
  }

  /** @param {FeedEvent} event */
  apply({ event, definition, rows = [], changes = [] }) {
    if (event === 'reset') [this.#rows, this.#columns, this.#definition] = [new Map(), undefined, undefined];
    if (definition && definition !== (this.#definition ??= definition)) throw new Error('the definition has changed');
    rows.forEach(row => this.#insert(row));
    for (const { op, row, old = row } of changes) {
      if (op !== 'insert') this.#delete(old);
      if (op !== 'delete') this.#insert(row);
    }
  }

  all() {
    return [...this.#rows.values()].flat();
  }
}

/** @param {FeedEvent[]} events */
const hasChanges = events => events.some(({ event }) => event !== 'progress');

/** @param {Transport} transport @param {string} relation @param {LiveOptions<any>} options */
function live(transport, relation, options) {
  const supervisor = new Supervisor(options), rows = new RowSet();
  /** @type {string | undefined} */
  let position;
  return supervisor.start(async signal => {
    for await (const events of transport.commits(relation, { last_event_id: position }, signal)) {
      // If the changes do not fit the copy, the next connection starts from a snapshot.
      position = undefined;
      events.forEach(event => rows.apply(event));
      position = events.at(-1)?.epoch_str;
      supervisor.publish(hasChanges(events) ? rows.all() : undefined, events.at(-1)?.warning);
    }
  });
}

/** @param {Transport} transport @param {string} sql @param {import('./eddyline.js').LiveQueryOptions<any>} options */
function liveQuery(transport, sql, options) {
  if (!options.relations?.length) throw new TypeError('liveQuery needs the relations that the query reads');
  const supervisor = new Supervisor(options), statement = { sql, params: options.params, settings: { default_transaction_read_only: 'on' } };
  return supervisor.start(signal => {
    /** @type {Map<string, string | undefined>} By connected feed. */
    const warnings = new Map();
    let isStale = false, wake = () => {};
    const feeds = options.relations.map(async relation => {
      let first;
      for await (const events of transport.commits(relation, { from: 'now' }, signal)) {
        const definition = events.at(-1)?.definition;
        if (definition && definition !== (first ??= definition)) throw new Error('the definition has changed');
        isStale ||= !warnings.has(relation) || hasChanges(events);
        warnings.set(relation, events.at(-1)?.warning);
        wake();
      }
    });
    // One query runs at a time, however many commits arrive meanwhile.
    const refresh = async () => {
      while (!signal.aborted) {
        if (!isStale) await new Promise(resolve => { wake = () => resolve(undefined); });
        const query = isStale ? transport.query(statement, signal) : undefined;
        isStale = false;
        supervisor.publish(await query, [...warnings.values()].find(Boolean));
      }
    };
    return Promise.all([...feeds, refresh()]);
  });
}

/** @type {typeof import('./eddyline.js').connect} */
export function connect(url, settings = {}) {
  const transport = new Transport(url, settings);
  return {
    query: (sql, params) => transport.query({ sql, params }),
    live: (relation, options) => live(transport, relation, options),
    liveQuery: (sql, options) => liveQuery(transport, sql, options),
  };
}
