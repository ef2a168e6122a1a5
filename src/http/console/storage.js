// Lists that this browser keeps.

/** @template T */
export class StoredList {
  /** @type {T[]} Stands in where the browser allows no storage. */
  #items = [];
  #key;

  /** @param {string} key */
  constructor(key) {
    this.#key = key;
  }

  /** @returns {T[]} */
  read() {
    try { return JSON.parse(localStorage.getItem(this.#key) ?? 'null') ?? this.#items; } catch { return this.#items; }
  }

  /** @param {T[]} items */
  write(items) {
    this.#items = items;
    try { localStorage.setItem(this.#key, JSON.stringify(items)); } catch { /* They last until the page is closed. */ }
  }
}
