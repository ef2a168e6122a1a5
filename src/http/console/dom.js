// Elements, tables and form controls.

/**
 * An element with attributes; what begins with `on` is a listener.
 * @template {string} T
 * @param {T} tag
 * @param {Record<string, any>} [attributes]
 * @param {...(Node | string | null | undefined)} children
 * @returns {T extends keyof HTMLElementTagNameMap ? HTMLElementTagNameMap[T] : SVGElement}
 */
export function make(tag, attributes = {}, ...children) {
  const element = tag.startsWith('svg:') ? document.createElementNS('http://www.w3.org/2000/svg', tag.slice(4)) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...children.filter(child => child !== undefined && child !== null));
  return /** @type {any} */ (element);
}

/** @param {unknown} value */
const shown = value => (typeof value === 'object' ? JSON.stringify(value) : String(value));
export const NUMBERS = /^(smallint|integer|bigint|real|double precision|numeric)[^[]*$/;

/** @param {unknown} value @param {boolean} isNumber */
function cell(value, isNumber) {
  if (value === null || value === undefined) return make('td', { class: 'null' }, 'NULL');
  return make('td', { class: isNumber ? 'number' : undefined }, value instanceof Node ? value : shown(value));
}

/** Rows at most that are drawn at once: a browser takes seconds for a hundred thousand. */
const AT_ONCE = 500;

/**
 * A table. `changed` tells whether a row is to be marked.
 * @param {(string | import('./api.js').Column)[]} columns
 * @param {unknown[][]} rows
 * @param {{changed?: (row: unknown[]) => boolean, label?: string}} [options]
 */
export function table(columns, rows, { changed, label } = {}) {
  const named = columns.map(column => (typeof column === 'string' ? { name: column, type: '' } : column));
  const isNumber = named.map(column => NUMBERS.test(column.type));
  const head = make('tr', {}, ...named.map((column, i) => make('th', { scope: 'col', title: column.type, class: isNumber[i] ? 'number' : undefined }, column.name)));
  const body = make('tbody'), box = make('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': label ?? 'Rows' });
  let next = 0;
  const more = make('button', { type: 'button', onclick: () => draw() });
  const draw = () => {
    const end = Math.min(rows.length, next + AT_ONCE);
    for (; next < end; next++) {
      const row = rows[next];
      body.append(make('tr', { class: changed?.(row) ? 'changed' : undefined }, ...row.map((value, i) => cell(value, isNumber[i]))));
    }
    more.textContent = `Show more (${rows.length - next} left)`;
    more.hidden = next === rows.length;
  };
  draw();
  box.append(make('table', {}, make('thead', {}, head), body));
  return make('div', {}, box, more);
}

/** @param {any} error */
export function failure(error) {
  if (error.name === 'AbortError') return make('p', { class: 'soft' }, 'Cancelled.');
  const lines = [error.code ? `${error.code}: ${error.message}` : String(error.message), error.detail, error.hint && `Hint: ${error.hint}`];
  return make('pre', { class: 'bad', role: 'alert' }, lines.filter(Boolean).join('\n'));
}

/** A column of numbers. @param {string} name */
export const numeric = name => ({ name, type: 'bigint' });

/** @param {string} label @param {string} value @param {string} [kind] */
export const card = (label, value, kind) => make('div', { class: 'card' }, make('span', { class: 'soft' }, label), make('b', { class: kind }, value));

/** @param {string} label @param {() => unknown} onclick @param {string} [kind] */
export const button = (label, onclick, kind) => make('button', { type: 'button', class: kind, onclick }, label);

/** A control with its label. @param {string} label @param {HTMLElement} control */
export const field = (label, control) => make('label', { class: 'field' }, make('span', { class: 'soft' }, label), control);

/** @param {string} name @param {string[][]} choices values, each with its label if that differs @param {string} [chosen] */
export function select(name, choices, chosen) {
  return make('select', { name }, ...choices.map(([value, label]) => make('option', { value, selected: value === chosen }, label ?? value)));
}

/** @param {import('./api.js').Result} result */
export const notices = result => (result.notices ?? []).map(({ code, message }) => make('p', { class: code === '00000' ? 'notice soft' : 'notice lagging' }, message));

/** Replaces an element's content if it differs, and keeps scroll positions and focus. @param {Element} element @param {...Node} children */
export function update(element, ...children) {
  if (children.length === element.childNodes.length && children.every((child, at) => child.isEqualNode(element.childNodes[at]))) return;
  const controls = () => /** @type {HTMLElement[]} */ ([...element.querySelectorAll('a, button, summary, .scroll')]);
  const focused = controls().findIndex(control => control === document.activeElement);
  /** @type {[number, number][]} */
  const positions = [...element.querySelectorAll('.scroll')].map(box => [box.scrollLeft, box.scrollTop]);
  element.replaceChildren(...children);
  element.querySelectorAll('.scroll').forEach((box, at) => box.scrollTo(...(positions[at] ?? [0, 0])));
  controls()[focused]?.focus({ preventScroll: true });
}
