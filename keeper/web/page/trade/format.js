// The formats that only the trader's page needs. An unknown figure is a dash.
import { clock, html, known, places, usd } from "../common.js";

const tokenUnits = places(0, 8);
const day = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" }).format;

export const price = known((e8) =>
  e8 < 1e9 ? `$${places(2, e8 < 1e6 ? 8 : 5)(e8 / 1e8)}` : usd(Math.floor(e8 / 100)),
);
export const units = known((amount, /** @type {number} */ decimals) =>
  tokenUnits(Math.abs(amount) / 10 ** decimals),
);
export const timeOfDay = known((unix) => clock(unix * 1e3));
export const date = known((unix) => `${day(unix * 1e3)}, ${timeOfDay(unix)}`);
export const span = (s) =>
  s < 120
    ? `${Math.round(s)} s`
    : s < 7200
      ? `${Math.round(s / 60)} min`
      : `${Math.round(s / 3600)} h`;
export const title = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Return the class that colours a health. */
export const level = (ppm) =>
  ppm == null ? "" : ppm < 1.1e6 ? "act" : ppm < 1.5e6 ? "soon" : "fine";
export const result = (uusd) =>
  html("span", uusd > 0 ? "fine" : uusd < 0 ? "act" : "", uusd > 0 && "+", usd(uusd));
/** Return a position's profit without the spread, which only a close at a quiet feed pays. */
export const profit = ({ total_profit_uusd: total, spread_uusd: spread, net_profit_uusd: net }) =>
  total == null ? net : total + spread;
export const side = (size) => html("b", size > 0 ? "fine" : "act", size > 0 ? "Long" : "Short");

export const TRIGGERS = { stop: "Stop loss", take: "Take profit" };
export const watcher = (trigger) =>
  trigger.watcher === "unconfirmed" ? "NOT CONFIRMED" : trigger.watcher;

// Those of theme.css that look like neither profit nor loss.
const CHAIN_COLOURS = [0, 2, 5, 3, 6, 7, 8, 9];
let chains = [];

export const nameChains = (listed) => {
  chains = listed;
};
export const chainName = (id) => chains.find((chain) => chain.id === id)?.name ?? `chain ${id}`;
export const colour = (id) =>
  `var(--keeper-${CHAIN_COLOURS.at(chains.findIndex((chain) => chain.id === id) % CHAIN_COLOURS.length)})`;
export const chainTag = (id) =>
  html("span", { class: "chain", "--c": colour(id) }, title(chainName(id)));
