// The live page's animations, abbreviated numbers and keepers' colours.

import { count, html, usd, usdTruncated } from "../common.js";

const COLOURS = 10; // --keeper-0 to --keeper-9 in page.css

export const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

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

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const tokens = (wei) => compact.format(wei / 1e18);

/** Format µUSD, truncated: with cents below $1,000, and abbreviated from $1,000,000. */
export function dollars(uusd) {
  const size = Math.floor(Math.abs(uusd) / 1e6);
  if (size < 1e3) return usdTruncated(uusd);
  const text = size < 1e6 ? count(size) : compact.format(size);
  return `${uusd < 0 ? "−" : ""}$${text}`;
}

/** Format a bid or a price, which commands round up, with cents below $1,000. */
export const price = (uusd) => (uusd < 1e9 ? usd(uusd) : dollars(uusd + 999_999));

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
/** Return a link to what the explorer knows of an ID. */
export const explore = (id, ...children) =>
  html("a", { href: `#${encodeURIComponent(id)}` }, ...children);
export const avatar = (address) =>
  html("b", { class: "avatar", title: address, "--c": colour(address) }, initials(address));
