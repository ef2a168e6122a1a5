// Runs before a function's own code. Its value has what the server needs from inside the engine.
(() => {
  "use strict";

  // A queued job would never run.
  delete /** @type {Partial<typeof globalThis>} */ (globalThis).queueMicrotask;

  // The engine cannot interrupt these, and an array with holes needs no memory for its length.
  for (const name of ["concat", "copyWithin", "fill", "flat", "join", "reverse", "shift", "slice", "sort", "splice", "unshift"]) {
    const prototype = /** @type {Record<string, any>} */ (Array.prototype);
    const method = prototype[name];
    /** @this {unknown[]} @param {...unknown} values */
    prototype[name] = function (...values) {
      if (this.length > 2 ** 26) throw new RangeError("the array is too long");
      return Reflect.apply(method, this, values);
    };
  }

  /** @param {object} value */
  const isPlain = (value) => [Object.prototype, null].includes(Object.getPrototypeOf(value));

  // An aggregate's state as JSON. Every value that JSON would change is an array that starts with a tag.
  // Objects are numbered as they are met, and "r" refers to an earlier one.
  /** @param {unknown} root */
  function serialize(root) {
    const numbers = new Map();
    /** @param {any} value @returns {unknown} */
    function pack(value) {
      switch (typeof value) {
        case "undefined": return ["u"];
        case "bigint": return ["b", String(value)];
        case "number": return Number.isFinite(value) ? value : ["n", String(value)];
        case "string": case "boolean": return value;
      }
      if (value === null) return null;
      if (numbers.has(value)) return ["r", numbers.get(value)];
      numbers.set(value, numbers.size);
      if (Array.isArray(value)) return ["a", Array.from(value, pack)];
      if (value instanceof Map) return ["m", Array.from(value, (entry) => entry.map(pack))];
      if (value instanceof Set) return ["s", Array.from(value, pack)];
      if (value instanceof Date) return ["t", value.getTime()];
      if (value.BYTES_PER_ELEMENT) return ["y", Array.from(value, pack), value[Symbol.toStringTag]];
      if (typeof value === "object" && isPlain(value)) return ["o", Object.entries(value).map((entry) => entry.map(pack))];
      throw new TypeError("the state of an aggregate must be plain data, without functions or classes");
    }
    return JSON.stringify(pack(root));
  }

  /** @param {string} text */
  function deserialize(text) {
    /** @type {unknown[]} */
    const objects = [];
    /**
     * @template T
     * @param {T} object
     * @param {any[]} [parts]
     * @param {(object: T, part: any) => unknown} [add]
     */
    function made(object, parts = [], add = undefined) {
      objects.push(object);
      for (const part of parts) add?.(object, part);
      return object;
    }
    const property = { writable: true, enumerable: true, configurable: true };
    /** @param {any} packed @returns {any} */
    function unpack(packed) {
      if (!Array.isArray(packed)) return packed;
      const [tag, data, type] = packed;
      switch (tag) {
        case "b": return BigInt(data);
        case "n": return Number(data);
        case "r": return objects[data];
        case "a": return made(/** @type {unknown[]} */ ([]), data, (array, element) => array.push(unpack(element)));
        case "m": return made(new Map(), data, (map, [key, value]) => map.set(unpack(key), unpack(value)));
        case "s": return made(new Set(), data, (set, element) => set.add(unpack(element)));
        case "t": return made(new Date(data));
        case "y": return made(/** @type {Record<string, any>} */ (globalThis)[type].from(data.map(unpack)));
        case "o": return made({}, data, (object, [key, value]) => Object.defineProperty(object, key, { ...property, value: unpack(value) }));
      }
    }
    return unpack(JSON.parse(text));
  }

  // A generator may change what it has yielded.
  /** @param {any} value @returns {unknown} */
  function copied(value) {
    if (typeof value !== "object" || value === null) return value;
    if (Array.isArray(value)) return value.map(copied);
    if (value instanceof Date) return new Date(value);
    if (value.BYTES_PER_ELEMENT) return value.slice();
    if (value.toJSON || Object.prototype.toString.call(value) !== "[object Object]") return value;
    return Object.fromEntries(Object.entries(value).map(([key, field]) => [key, copied(field)]));
  }

  // `step` tells the server that another call begins. `column` names the only column of a table function, if that cannot hold an object.
  /**
   * @param {Record<string, (...values: any[]) => any>} exports
   * @param {string} kind
   * @param {string} name
   * @param {() => void} step
   * @param {string | undefined} column
   */
  function callable(exports, kind, name, step, column) {
    const { main, create_state, accumulate, retract, finish = (/** @type {unknown} */ state) => state } = exports;
    /** @type {Record<string, unknown>} */
    const needed = kind === "aggregate" || kind === "fold" ? { create_state, accumulate } : { [name]: main };
    for (const missing of Object.keys(needed).filter((key) => !needed[key])) throw new TypeError(`the body must define function ${missing}`);

    /** @param {...unknown} values */
    function table(...values) {
      const rows = main(...values) ?? [];
      if (typeof rows !== "object" || !rows[Symbol.iterator]) throw new TypeError("a table function must yield its rows");
      return Array.from(rows, (row) => copied(column && typeof row === "object" && row !== null && column in row && isPlain(row) ? row[column] : row));
    }

    // Takes the rows of a group in parts.
    /** @type {unknown} */
    let running;
    /** @param {object[]} rows @param {boolean} isFirst @param {boolean} isLast */
    function aggregate(rows, isFirst, isLast) {
      if (isFirst) running = create_state();
      for (const row of rows) {
        step();
        running = accumulate(running, ...Object.values(row).slice(0, -1));
      }
      return isLast ? finish(running) : null;
    }

    // Applies weighted rows to a state. The result is null while the group has a row on which accumulate() failed.
    // A call that throws may have changed the state, so the rows are then applied again, with a copy before each.
    /**
     * @param {string | null} stored
     * @param {(object | null)[]} rows
     * @returns {{state: string, value: unknown, error: string | null}}
     */
    function fold(stored, rows, isCareful = false) {
      let [state, failed] = stored === null ? [create_state(), new Map()] : deserialize(stored);
      let value = null, error = null;
      for (const row of rows.filter((row) => row !== null)) {
        const values = Object.values(row), weight = values.pop();
        const key = isCareful || failed.size > 0 ? serialize(values) : null;
        for (let count = Math.abs(weight); count > 0; count--) {
          step();
          if (weight > 0) {
            const before = isCareful ? serialize(state) : "";
            try {
              state = accumulate(state, ...values);
            } catch (thrown) {
              if (!isCareful) return fold(stored, rows, true);
              [state, error] = [deserialize(before), `failed: ${thrown}`];
              failed.set(key, (failed.get(key) ?? 0) + 1);
            }
          } else if (!failed.has(key)) {
            state = retract(state, ...values);
          } else if (failed.set(key, failed.get(key) - 1).get(key) === 0) {
            failed.delete(key);
          }
        }
      }
      const packed = serialize([state, failed]);
      try {
        if (failed.size === 0) value = finish(state);
      } catch (thrown) {
        error = `failed: ${thrown}`;
      }
      return { state: packed, value, error };
    }

    return { table, aggregate, fold }[kind] ?? main;
  }

  return {
    callable,
    /** @param {number} millis */
    date: (millis) => (Math.abs(millis) <= 8.64e15 ? new Date(millis) : millis * Infinity),
    /** @param {Date | number} value */
    timeText: (value) => (value instanceof Date ? value.toISOString() : Math.abs(value) === Infinity ? String(value) : undefined),
    // The elements of a typed array.
    /** @param {unknown} value */
    elements: (value) => (ArrayBuffer.isView(value) ? Array.from(/** @type {Float64Array} */ (value)) : undefined),
  };
})()
