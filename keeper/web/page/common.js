// The formats and the helpers that all pages share. Amounts are in µUSD, and ratios in ppm.
// Data becomes text nodes and attribute values, never markup or a URL.

// ---- formats

/**
 * Let a format show an unknown figure as a dash.
 * @template {unknown[]} More
 * @param {(value: number, ...more: More) => string} format
 * @returns {(value: number | null | undefined, ...more: More) => string}
 */
export function known(format) {
  return (value, ...more) => (value == null ? "–" : format(value, ...more));
}

/**
 * Return a format with thousands separators and a range of decimal places.
 * @param {number} min
 * @returns {(value: number) => string}
 */
export function places(min, max = min) {
  const numbers = new Intl.NumberFormat("en", {
    minimumFractionDigits: min,
    maximumFractionDigits: max,
  });
  return (value) => numbers.format(value).replace("-", "−");
}

const twoPlaces = places(2);

/**
 * Return a format for dollars and cents. Its second argument replaces the dollar sign.
 * @param {(cents: number) => number} round
 */
function money(round) {
  return known((uusd, /** @type {string} */ symbol = "$") => {
    const size = Math.abs(round(uusd / 1e4)) / 100;
    return `${uusd < 0 ? "−" : ""}${symbol}${twoPlaces(size)}`;
  });
}

/** Round away from zero, like the amounts in the sentences of the trader's client. */
export const usd = money((cents) => Math.sign(cents) * Math.ceil(Math.abs(cents)));
/** Round toward zero, like the amounts in a node's sentences. */
export const usdTruncated = money(Math.trunc);
/** Round down, which is against the account for its equity and its free collateral. */
export const usdDown = money(Math.floor);
/** Round down, so that an account that can be liquidated never shows 1.00. */
export const health = known((ppm) => twoPlaces(Math.floor(ppm / 1e4) / 100));
export const percent = known((ppm) => `${twoPlaces(ppm / 1e4)} %`);
export const count = places(0);

const day = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" }).format;
const time = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;

/** Format Unix milliseconds as a date and a time of day with seconds. */
export const dated = known((ms) => `${day(ms)}, ${time(ms)}`);
/** Format Unix milliseconds as a time of day with seconds, and with its date unless it is today. */
export const clock = known((ms) => (day(ms) === day(Date.now()) ? time(ms) : dated(ms)));
/** Format Unix milliseconds as a time of day without seconds. */
export const minute = known(new Intl.DateTimeFormat("en-GB", { timeStyle: "short" }).format);

// ---- elements

/** @typedef {Record<string, string | number | boolean>} Attributes */
/** @typedef {Node | string | false | 0 | null | undefined} Child An empty child is left out. */

const SVG = "http://www.w3.org/2000/svg";
const ICONS = {
  liquidation: "M2 4l4.5 4.5 2.5-2.5 5 5.5M14 7.5v4h-4",
  order: "M2.5 5h10M10 2l3 3-3 3M13.5 11h-10M6 8l-3 3 3 3",
  duty: "M8 1.8l5 1.9v4.1c0 3-2 5.2-5 6.4-3-1.2-5-3.4-5-6.4V3.7z",
  lock: "M4 7.5h8v5.5H4zM5.5 7.5V5.5a2.5 2.5 0 0 1 5 0v2",
  done: "M3.5 8.5l3 3 6-7",
  failed: "M4.5 4.5l7 7M11.5 4.5l-7 7",
  none: "M4.5 8h7",
};

/**
 * Return the first match, whose type only the page's markup determines.
 * @type {(selector: string, within?: ParentNode) => any}
 */
export const $ = (selector, within = document) => within.querySelector(selector);

/** @type {(selector: string, within?: ParentNode) => any[]} */
export const $$ = (selector, within = document) => [...within.querySelectorAll(selector)];

/**
 * Return a copy of a template's element.
 * @param {string} selector
 */
export const copy = (selector) => $(selector).content.firstElementChild.cloneNode(true);

/**
 * Set attributes. A name that starts with -- is a style property.
 * @template {HTMLElement | SVGElement} E
 * @param {E} node
 * @param {Attributes} attributes
 */
export function set(node, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("--")) node.style.setProperty(name, String(value));
    else node.setAttribute(name, String(value));
  }
  return node;
}

/** @param {Child[]} children */
const present = (children) => /** @type {(Node | string)[]} */ (children.filter(Boolean));

/**
 * @template {HTMLElement | SVGElement} E
 * @param {E} node
 * @param {Attributes | string} attributes
 * @param {Child[]} children
 */
function build(node, attributes, children) {
  node.append(...present(children));
  return set(node, typeof attributes === "string" ? { class: attributes } : attributes);
}

/**
 * Make an element. `attributes` may be just its class.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes | string} attributes
 * @param {Child[]} children
 */
export const html = (tag, attributes = {}, ...children) =>
  build(document.createElement(tag), attributes, children);

/**
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Attributes | string} attributes
 * @param {Child[]} children
 */
export const svg = (tag, attributes = {}, ...children) =>
  build(document.createElementNS(SVG, tag), attributes, children);

/** @param {keyof typeof ICONS} name */
export const icon = (name) =>
  svg(
    "svg",
    { class: "icon", viewBox: "0 0 16 16", "aria-hidden": true },
    svg("path", { d: ICONS[name] }),
  );

/**
 * Write text only where it differs, so that a screen reader does not repeat it.
 * @param {Node} node
 * @param {string} text
 */
export function write(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** @type {WeakMap<Element, string>} */
const drawn = new WeakMap();

/**
 * Give a node new children if `value`, from which `make` builds them, has changed.
 * @param {Element} node
 * @param {unknown} value
 * @param {() => Child[]} make
 */
export function redraw(node, value, make) {
  const text = JSON.stringify(value);
  if (drawn.get(node) === text) return;
  drawn.set(node, text);
  node.replaceChildren(...present(make()));
}

/**
 * Keep one child of `list` for each row, in the rows' order, and update it in place.
 * @template Row
 * @template {HTMLElement | SVGElement} E
 * @param {Element} list
 * @param {Row[]} rows
 * @param {(row: Row, at: number) => unknown} keyOf
 * @param {(row: Row) => E} make
 * @param {(node: E, row: Row) => void} update
 */
export function keep(list, rows, keyOf, make, update) {
  const wanted = new Map();
  rows.forEach((row, at) => {
    let key = String(keyOf(row, at));
    while (wanted.has(key)) key += "+"; // rows may share a key, and elements must not
    wanted.set(key, row);
  });
  const old = new Map();
  for (const node of [...list.children]) {
    const key = node.getAttribute("data-key");
    if (wanted.has(key)) old.set(key, node);
    else node.remove();
  }
  [...wanted].forEach(([key, row], at) => {
    const node = old.get(key) ?? set(make(row), { "data-key": key });
    if (list.children[at] !== node) list.insertBefore(node, list.children[at] ?? null);
    update(node, row);
  });
}

// ---- the keeper's state

const SILENT_MS = 3_000; // servers answer once a second
let silence = 0;

/**
 * Take a fresh answer of the page's server. The styles have green only while the root has
 * `data-ready`. It lapses without a further answer, so a dead or hung server needs no timeout.
 * @param {boolean} isReady
 * @param {() => void} [onSilent] Is called when it lapses.
 */
export function vouch(isReady, onSilent) {
  document.documentElement.toggleAttribute("data-ready", isReady);
  clearTimeout(silence);
  silence = setTimeout(() => {
    document.documentElement.removeAttribute("data-ready");
    onSilent?.();
  }, SILENT_MS);
}

/**
 * List the alerts of a keeper's verdict, which has the most urgent first.
 * @param {Element} list
 * @param {{ state: string, title: string, why: string }[]} alerts
 */
export function showAlerts(list, alerts) {
  redraw(list, alerts, () =>
    alerts.map(({ state, title, why }) =>
      html("li", { "data-as": "state", "data-state": state }, html("b", {}, title), ` ${why}`),
    ),
  );
}
