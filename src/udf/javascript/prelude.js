// Runs before a function's own code. Its value has what the server needs from inside the engine.
(() => {
  "use strict";

  // A `numeric`: a number in arithmetic, and exact as text or when it is returned.
  class Decimal {
    #text;
    constructor(text) { this.#text = String(text); }
    valueOf() { return Number(this.#text); }
    toString() { return this.#text; }
    toJSON() { return Number(this.#text); }
  }
  globalThis.Decimal = Decimal;
  // A queued job would never run.
  delete globalThis.queueMicrotask;

  // The engine cannot interrupt these, and an array with holes needs no memory for its length.
  for (const name of ["concat", "copyWithin", "fill", "flat", "join", "reverse", "shift", "slice", "sort", "splice", "unshift"]) {
    const method = Array.prototype[name];
    Array.prototype[name] = function (...values) {
      if (this.length > 2 ** 26) throw new RangeError("the array is too long");
      return Reflect.apply(method, this, values);
    };
  }

  // An aggregate's state as JSON. Every value that JSON would change is an array that starts with a tag.
  function pack(value) {
    switch (typeof value) {
      case "undefined": return ["u"];
      case "bigint": return ["b", String(value)];
      case "number": return Number.isFinite(value) ? value : ["n", String(value)];
      case "string": case "boolean": return value;
    }
    if (value === null) return null;
    if (Array.isArray(value)) return ["a", Array.from(value, pack)];
    if (value instanceof Map) return ["m", Array.from(value, (entry) => entry.map(pack))];
    if (value instanceof Set) return ["s", Array.from(value, pack)];
    if (value instanceof Date) return ["t", value.getTime()];
    if (value instanceof Decimal) return ["d", value.toString()];
    if (value instanceof Uint8Array) return ["y", Array.from(value)];
    if (typeof value === "object" && [Object.prototype, null].includes(Object.getPrototypeOf(value))) {
      return ["o", Object.entries(value).map((entry) => entry.map(pack))];
    }
    throw new TypeError("the state of an aggregate must be plain data, without functions or classes");
  }

  function unpack(packed) {
    if (!Array.isArray(packed)) return packed;
    const [tag, data] = packed;
    switch (tag) {
      case "b": return BigInt(data);
      case "n": return Number(data);
      case "a": return data.map(unpack);
      case "m": return new Map(data.map((entry) => entry.map(unpack)));
      case "s": return new Set(data.map(unpack));
      case "t": return new Date(data);
      case "d": return new Decimal(data);
      case "y": return Uint8Array.from(data);
      case "o": return Object.fromEntries(data.map((entry) => entry.map(unpack)));
    }
  }

  // `step` tells the server that another call begins.
  function callable(exports, kind, name, step) {
    const { main, create_state, accumulate, retract, finish = (state) => state } = exports;
    const needed = kind === "aggregate" || kind === "fold" ? { create_state, accumulate } : { [name]: main };
    for (const missing of Object.keys(needed).filter((key) => !needed[key])) throw new TypeError(`the body must define function ${missing}`);

    function table(...values) {
      const rows = main(...values) ?? [];
      if (typeof rows !== "object" || !rows[Symbol.iterator]) throw new TypeError("a table function must yield its rows");
      return Array.from(rows);
    }

    function aggregate(rows) {
      let state = create_state();
      for (const row of rows ?? []) {
        step();
        state = accumulate(state, ...Object.values(row).slice(0, -1));
      }
      return finish(state);
    }

    // Applies weighted rows to a state. The result is null while the group has a row on which accumulate() failed.
    function fold(stored, rows) {
      let [state, failed] = stored === null ? [create_state(), new Map()] : unpack(JSON.parse(stored));
      let value = null, error = null;
      const describe = (thrown) => `failed: ${thrown}`;
      for (const row of rows.filter((row) => row !== null)) {
        const values = Object.values(row), weight = values.pop();
        const key = () => JSON.stringify(pack(values));
        for (let count = Math.abs(weight); count > 0; count--) {
          step();
          if (weight > 0) {
            try {
              state = accumulate(state, ...values);
            } catch (thrown) {
              failed.set(key(), (failed.get(key()) ?? 0) + 1);
              error = describe(thrown);
            }
          } else if (failed.size === 0 || !failed.has(key())) {
            state = retract(state, ...values);
          } else if (failed.set(key(), failed.get(key()) - 1).get(key()) === 0) {
            failed.delete(key());
          }
        }
      }
      const packed = JSON.stringify(pack([state, failed]));
      try {
        if (failed.size === 0) value = finish(state);
      } catch (thrown) {
        error = describe(thrown);
      }
      return { state: packed, value, error };
    }

    return { table, aggregate, fold }[kind] ?? main;
  }

  return {
    callable,
    decimal: (text) => new Decimal(text),
    date: (millis) => new Date(millis),
    // The text of the objects that stand for one value.
    text: (value) => (value instanceof Date ? value.toISOString() : value instanceof Decimal ? value.toString() : undefined),
    // The elements of a typed array.
    elements: (value) => (ArrayBuffer.isView(value) ? Array.from(value) : undefined),
  };
})()
