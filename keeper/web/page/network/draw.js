// Elements, number formats and keepers' colours for the live page.
// Data becomes text nodes and attribute values, never markup or a URL.

const SVG = "http://www.w3.org/2000/svg";
const COLOURS = 10; // --keeper-0 to --keeper-9 in page.css
const ICONS = {
  liquidation: "M2 4l4.5 4.5 2.5-2.5 5 5.5M14 7.5v4h-4",
  order: "M2.5 5h10M10 2l3 3-3 3M13.5 11h-10M6 8l-3 3 3 3",
  duty: "M8 1.8l5 1.9v4.1c0 3-2 5.2-5 6.4-3-1.2-5-3.4-5-6.4V3.7z",
  lock: "M4 7.5h8v5.5H4zM5.5 7.5V5.5a2.5 2.5 0 0 1 5 0v2",
  done: "M3.5 8.5l3 3 6-7",
  failed: "M4.5 4.5l7 7M11.5 4.5l-7 7",
  none: "M4.5 8h7",
};

export const $ = (selector, within = document) => within.querySelector(selector);
export const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** Set attributes. A name that starts with -- is a style property. */
export function set(node, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("--")) node.style.setProperty(name, value);
    else node.setAttribute(name, value);
  }
  return node;
}

function build(node, attributes, children) {
  node.append(...children.filter(Boolean));
  return set(node, typeof attributes === "string" ? { class: attributes } : attributes);
}

/** Make an element, without its empty children. `attributes` may be just its class. */
export const html = (tag, attributes = {}, ...children) =>
  build(document.createElement(tag), attributes, children);
export const svg = (tag, attributes = {}, ...children) =>
  build(document.createElementNS(SVG, tag), attributes, children);
export const icon = (name) =>
  svg(
    "svg",
    { class: "icon", viewBox: "0 0 16 16", "aria-hidden": true },
    svg("path", { d: ICONS[name] }),
  );

/** Write text only where it differs, so that a screen reader does not repeat it. */
export function write(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Give a node new children if `value`, from which `make` builds them, has changed. */
const drawn = new WeakMap();
export function redraw(node, value, make) {
  const text = JSON.stringify(value);
  if (drawn.get(node) === text) return;
  drawn.set(node, text);
  node.replaceChildren(...make().filter(Boolean));
}

/** Keep one child of `list` for each row, in the rows' order. */
export function keep(list, rows, keyOf, make, update) {
  const keys = new Set(rows.map((row) => String(keyOf(row))));
  for (const node of [...list.children]) if (!keys.has(node.dataset.key)) node.remove();
  const old = new Map([...list.children].map((node) => [node.dataset.key, node]));
  rows.forEach((row, at) => {
    const key = String(keyOf(row));
    const node = old.get(key) ?? set(make(row), { "data-key": key });
    if (list.children[at] !== node) list.insertBefore(node, list.children[at] ?? null);
    update(node, row, at);
  });
}

/** Run `change`, and slide the list's children from their old places to their new ones. */
export function slide(list, change) {
  const before = new Map([...list.children].map((node) => [node, node.offsetTop]));
  change();
  if (reducedMotion.matches || !before.size) return;
  for (const node of list.children) {
    const by = before.get(node) - node.offsetTop;
    if (!before.has(node)) node.animate({ opacity: [0.3, 1] }, 350);
    else if (by)
      node.animate(
        { transform: [`translateY(${by}px)`, "none"] },
        { duration: 350, easing: "ease-in-out" },
      );
  }
}

// ---- numbers

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const cents = new Intl.NumberFormat("en", { minimumFractionDigits: 2, maximumFractionDigits: 2 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const count = (value) => whole.format(value);
export const tokens = (wei) => compact.format(wei / 1e18);

/** Format µUSD, truncated: with cents below $1,000, and abbreviated from $1,000,000. */
export function dollars(uusd) {
  const size = Math.floor(Math.abs(uusd) / 1e4) / 100;
  const text =
    size < 1e3
      ? cents.format(size)
      : size < 1e6
        ? whole.format(Math.floor(size))
        : compact.format(size);
  return `${uusd < 0 ? "−" : ""}$${text}`;
}

/** Return a duration's number and unit. */
export function duration(ms) {
  if (ms < 1000) return [count(ms), "ms"];
  return ms < 120_000
    ? [(ms / 1000).toFixed(ms < 10_000 ? 1 : 0), "s"]
    : [count(ms / 60_000), "min"];
}

// ---- keepers

const colours = new Map();

/** Return a keeper's colour. Colours are given in the order of the seats, so all nodes agree. */
export function colour(address) {
  if (!address) return "var(--faint)";
  if (!colours.has(address)) colours.set(address, colours.size % COLOURS);
  return `var(--keeper-${colours.get(address)})`;
}

export const shortName = (address) => address.slice(0, 6);
export const initials = (address) => address.slice(2, 4);
export const avatar = (address) =>
  html("b", { class: "avatar", title: address, "--c": colour(address) }, initials(address));
