/** Values by column name. An integer beyond 2^53 is a string, as every `numeric` is. */
export type Row = Record<string, unknown>;

export interface ConnectOptions {
  /** From CREATE TOKEN. A function is called for each request. */
  token?: string | (() => string | Promise<string>);
  /** For a page without a token: gets a feed ticket from the application's own server, for each connection. */
  ticket?: (relation: string) => Promise<string>;
  database?: string;
}

export interface LiveOptions<R> {
  /** Gets all rows at first and after commits, never a part of a commit. */
  onRows(rows: R[]): void;
  /** `stalled`: connected, but the pipeline is blocked. `failed` is final. */
  onStatus?(status: 'live' | 'stalled' | 'reconnecting' | 'failed', cause?: Error): void;
}

export interface LiveQueryOptions<R> extends LiveOptions<R> {
  /** The tables and materialized views whose changes run the query again. */
  relations: string[];
  params?: unknown[];
}

export interface Subscription {
  close(): void;
}

export interface Client {
  /** Runs statements, and returns the rows of the last one. */
  query<R = Row>(sql: string, params?: unknown[]): Promise<R[]>;
  /** Keeps a copy of a table or materialized view, in no particular order. */
  live<R = Row>(relation: string, options: LiveOptions<R>): Subscription;
  /** Keeps the result of any query current. */
  liveQuery<R = Row>(sql: string, options: LiveQueryOptions<R>): Subscription;
}

/** An error that the server has sent. */
export class EddylineError extends Error {
  /** The SQLSTATE. */
  code: string;
  hint?: string;
}

export function connect(url: string, options?: ConnectOptions): Client;
