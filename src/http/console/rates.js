// What runs, with rows a second since the look before.

import { get } from './api.js';

const LENGTH = 60;

/** Growth per second between looks, by key; what fell began anew. */
export class Growth {
  #before = new Map();
  #now = new Map();
  #last = 0;
  #seconds = 0;

  /** Begins a look. */
  look() {
    const now = performance.now();
    this.#seconds = this.#last && (now - this.#last) / 1000;
    [this.#before, this.#now, this.#last] = [this.#now, new Map(), now];
  }

  /** `undefined` at the first look. */
  of(key, value) {
    const number = Number(value ?? 0), old = this.#before.get(key);
    this.#now.set(key, number);
    if (old === undefined || !this.#seconds) return undefined;
    return number < old ? 0 : (number - old) / this.#seconds;
  }
}

/** The newest values of things, oldest first. */
class History {
  #all = new Map();

  add(key, value) {
    const values = this.#all.get(key) ?? [];
    values.push(value);
    this.#all.set(key, values.slice(-LENGTH));
  }

  of(key) {
    return this.#all.get(key) ?? [];
  }
}

const growth = new Growth(), flow = new History(), age = new History();

/** The jobs, each with `rate` and, in seconds, its end-to-end lag. `report`: the response of `/v1/health`. */
export async function jobs(report = get('/v1/health')) {
  const [{ jobs: all }, { health }] = await Promise.all([get('/v1/jobs'), report]);
  const ages = new Map(health.map(object => [object.id, Number(object.lag_ms) / 1000]));
  growth.look();
  for (const job of all) {
    const rate = growth.of(job.id, job.rows_in);
    if (rate !== undefined) flow.add(job.id, rate);
    job.rate = rate ?? 0;
    job.behind = ages.get(job.id) ?? 0;
    age.add(job.id, job.behind);
  }
  return all;
}

export const rates = job => flow.of(job);
export const ages = job => age.of(job);
