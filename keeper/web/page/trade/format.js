// Formats the command's figures, rounded as its tables round them. An unknown figure is a dash.
import { html } from "../network/draw.js";

const known =
  (format) =>
  (value, ...more) =>
    value == null ? "–" : format(value, ...more);
const digits = (value, min, max = min) =>
  value.toLocaleString("en", { minimumFractionDigits: min, maximumFractionDigits: max });

export const usd = known(
  (uusd) => `${uusd < 0 ? "−" : ""}$${digits(Math.ceil(Math.abs(uusd) / 1e4) / 100, 2)}`,
);
export const price = known((e8) =>
  e8 < 1e9 ? `$${digits(e8 / 1e8, 2, e8 < 1e6 ? 8 : 5)}` : usd(Math.floor(e8 / 100)),
);
export const units = known((amount, decimals) => digits(Math.abs(amount) / 10 ** decimals, 0, 8));
export const percent = known((ppm) => `${digits(ppm / 1e4, 2).replace("-", "−")} %`);
export const health = known((ppm) => digits(ppm / 1e6, 2));
export const clock = known((unix) => new Date(unix * 1e3).toLocaleTimeString("en-GB"));
export const date = known(
  (unix) =>
    `${new Date(unix * 1e3).toLocaleDateString("en", { month: "short", day: "numeric" })}, ${clock(unix)}`,
);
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
export const side = (size) => html("b", size > 0 ? "fine" : "act", size > 0 ? "Long" : "Short");

export const TRIGGERS = { stop: "Stop loss", take: "Take profit" };
export const watcher = (trigger) =>
  trigger.watcher === "unconfirmed" ? "NOT CONFIRMED" : trigger.watcher;

const CHAIN_COLOURS = [0, 2, 5, 3, 6, 7, 8, 9]; // those of theme.css that look like neither profit nor loss
let chains = [];

export const nameChains = (listed) => {
  chains = listed;
};
export const chainName = (id) => chains.find((chain) => chain.id === id)?.name ?? `chain ${id}`;
export const colour = (id) =>
  `var(--keeper-${CHAIN_COLOURS.at(chains.findIndex((chain) => chain.id === id) % CHAIN_COLOURS.length)})`;
export const chainTag = (id) =>
  html("span", { class: "chain", "--c": colour(id) }, title(chainName(id)));
