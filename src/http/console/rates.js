// Rates from counters.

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

  /** `undefined` at the first look. @param {string} key @param {unknown} value */
  of(key, value) {
    const number = Number(value ?? 0), old = this.#before.get(key);
    this.#now.set(key, number);
    if (old === undefined || !this.#seconds) return undefined;
    return number < old ? 0 : (number - old) / this.#seconds;
  }
}
