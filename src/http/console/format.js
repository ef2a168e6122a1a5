// Numbers for people, and names for SQL and links.

const COMPACT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });
const PRECISE = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 6 });

/** @param {unknown} value */
export const count = value => COMPACT.format(Number(value ?? 0));

/** For an axis, whose ticks must differ. @param {number} value */
export const tick = value => PRECISE.format(value);

/** @param {unknown} bytes */
export function size(bytes) {
  let [value, unit] = [Number(bytes), 0];
  for (; value >= 1024 && unit < 4; unit++) value /= 1024;
  return `${unit ? value.toFixed(1) : value} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][unit]}`;
}

/** @param {number} millis */
export function duration(millis) {
  if (millis < 1000) return `${count(millis)} ms`;
  if (millis < 120_000) return `${count(millis / 1000)} s`;
  return millis < 7_200_000 ? `${count(millis / 60_000)} min` : `${count(millis / 3_600_000)} h`;
}

/** @param {string} text @param {number} length */
export const shortened = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

/** @param {string} name */
export const identifier = name => `"${name.replaceAll('"', '""')}"`;

/** @param {string} text */
export const literal = text => `'${text.replaceAll("'", "''")}'`;

/** @typedef {{schema: string, name: string}} Named */

/** @param {Named} relation */
export const qualified = ({ schema, name }) => `${identifier(schema)}.${identifier(name)}`;

/** @param {Named} relation */
export const pageOf = ({ schema, name }) => `#/relation/${encodeURIComponent(`${schema}.${name}`)}`;

/** Its name in a path of the REST API. @param {Named} relation */
export const pathOf = ({ schema, name }) => encodeURIComponent(`${schema.includes('.') ? `"${schema}"` : schema}.${name}`);
