// Shows what needs the trader's attention: conditions while they last, and events until they are
// dismissed.
import { $, health, html, keep, write } from "../common.js";
import { outcome } from "./activity.js";
import { TRIGGERS, chainName, date, price, title } from "./format.js";

const TITLE = document.title;
const storageKey = (id) => `flowkeeper-dismissed-${id}`;

function intentCondition({ kind, state, condition, goal, detail }) {
  if (state === "interrupted")
    return `this ${kind === "protect" ? "protection" : "action"} is not running: ${goal}`;
  return state === "running" && ["unprotected", "signing"].includes(condition) && detail;
}

function conditions({
  intents,
  stopped_chains: chains,
  keepers_problem: keepers,
  sections: {
    account: { value: account, error },
    exit,
  },
}) {
  return [
    ...(account?.warnings ?? []),
    account?.health_after_requests_ppm &&
      `the health is ${health(account.health_after_requests_ppm)} once the open requests are served`,
    error && `the account cannot be read: ${error}`,
    ...(account || error ? chains : []),
    keepers,
    ...(exit.value ?? []),
    ...intents.map(intentCondition),
    account?.equity_uusd === null && "the margin is unknown, because a price is missing",
    account?.keepers_health_unknown &&
      `the health that keepers see is unknown: ${account.keepers_health_unknown}`,
    ...(account?.unread_chains.map(
      (chain) =>
        `recent results on ${chainName(chain)} are not counted, because its final state cannot be read`,
    ) ?? []),
  ];
}

/** Return the gaps in the watch of a protection whose position is still open. */
function gaps({ id, kind, state, goal, steps }) {
  const { missed, gap, exit } = kind === "protect" && state === "running" ? steps[0].result : {};
  return exit
    ? []
    : [...new Set([missed, gap])].filter(Boolean).map((text) => ({
        id: `${id} ${text}`,
        text: `${text === missed ? "a price limit was missed" : "a protection had a gap"}: ${goal}. ${title(text)}`,
      }));
}

/**
 * Return the newest close by a trigger, and the newest close that the venue has cancelled unless
 * its position has changed since.
 */
function closes(entries) {
  const fired = entries.find(({ kind, trigger }) => kind === "close" && trigger);
  const isLast = (entry) =>
    entries.find(({ chain, market }) => chain === entry.chain && market === entry.market) === entry;
  const cancelled = entries.find(
    (entry) =>
      entry.kind === "cancelled" && entry.note.includes("perps: feed unavailable") && isLast(entry),
  );
  return [
    fired && {
      id: fired.transaction,
      text: `${TRIGGERS[fired.trigger]} closed ${fired.market} at ${price(fired.price_e8)} on ${date(fired.time)}`,
    },
    cancelled && {
      id: cancelled.transaction,
      text: `the venue cancelled an order in ${cancelled.market} on ${date(cancelled.time)}: ${cancelled.note}`,
    },
  ].filter(Boolean);
}

/**
 * Return the newest liquidation and closes, the protections' gaps, and the intents that have ended
 * without their goal.
 */
function events({ intents, sections: { history } }) {
  const liquidations = history.value?.entries.filter(({ kind }) => kind === "liquidation") ?? [];
  return [
    ...liquidations
      .slice(0, 1)
      .map(({ transaction }) => ({ id: transaction, text: history.value.liquidation })),
    ...closes(history.value?.entries ?? []),
    ...intents.flatMap(gaps),
    ...intents
      .filter((intent) => ["failed", "refunded", "expired"].includes(outcome(intent)))
      .map((intent) => ({
        id: intent.id,
        text: `${outcome(intent)}: ${intent.goal}. ${outcome(intent) === "expired" ? "It protects nothing now" : title(intent.detail)}`,
      })),
  ].filter(({ id }) => !localStorage.getItem(storageKey(id)));
}

/** @param {{ id?: string, text: string }} warning */
function item({ id }) {
  const node = html("li", {}, html("span"), id && html("button", "chip", "Dismiss"));
  $("button", node)?.addEventListener("click", () => {
    localStorage.setItem(storageKey(id), "true");
    node.remove();
  });
  return node;
}

export function showWarnings(state, failures) {
  const texts = new Set([...failures, ...(state ? conditions(state) : [])].filter(Boolean));
  const rows = [...[...texts].map((text) => ({ text })), ...(state ? events(state) : [])];
  keep(
    $("#warnings"),
    rows,
    ({ id, text }) => id ?? text,
    item,
    (node, { text }) => write($("span", node), title(text)),
  );
  write($("title"), rows.length ? `(${rows.length}) ${TITLE}` : TITLE);
}
