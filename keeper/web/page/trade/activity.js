// Lists the intents with their progress, and the account's events that are not final yet.
import { $, html, icon, keep, redraw, write } from "../common.js";
import { chainName, timeOfDay, date, span, title } from "./format.js";
import { command } from "./session.js";
import { forgetPrompt } from "./signing.js";

const ICONS = {
  completed: "done",
  failed: "failed",
  refunded: "none",
  interrupted: "none",
  expired: "none",
  discarded: "none",
};
const ALARMS = ["unprotected", "unconfirmed", "liquidated"];
const isUnfinished = ({ state }) => ["running", "waiting", "interrupted"].includes(state);
const item = () =>
  html("li", {}, html("span", "badge"), html("b"), html("small"), html("div", "chips"));

/** Return an intent's state, or "discarded", or "expired" for a protection whose time is over. */
export function outcome({ kind, state, condition, steps: [step] }) {
  if (condition === "discarded") return "discarded";
  return kind === "protect" &&
    state === "completed" &&
    (!step.result.exit || step.terms.floor_ppm > 1e6)
    ? "expired"
    : state;
}

function button(action, id) {
  const node = html(
    "button",
    { class: "chip", value: action },
    action === "forget" ? "My wallet shows no request" : title(action),
  );
  const run = () => (action === "forget" ? forgetPrompt(id) : command(action, { id }));
  node.addEventListener("click", () =>
    run()
      .then(
        () => "",
        (error) => error.message,
      )
      .then((text) => write($("#say"), text)),
  );
  return node;
}

function progress({ steps, detail, created }, state) {
  const until = state === "running" && steps[0]?.result.until;
  const step =
    steps.length > 1 &&
    state !== "completed" &&
    `Step ${steps.findIndex((next) => next.state !== "done") + 1} of ${steps.length}`;
  return [
    state === "completed" ? timeOfDay(created) : !["running", "discarded"].includes(state) && state,
    until && `until ${date(until)}`,
    step,
    detail,
  ]
    .filter(Boolean)
    .map(title)
    .join(" · ");
}

function showIntent(node, intent, canSign) {
  const buttons = (canSign && intent.buttons) || [];
  const state = outcome(intent);
  node.dataset.progress = state;
  redraw($(".badge", node), state, () => [ICONS[state] && icon(ICONS[state])]);
  write($("b", node), title(intent.goal));
  write($("small", node), progress(intent, state));
  $("small", node).className = ALARMS.includes(intent.condition) ? "act" : "";
  redraw($(".chips", node), buttons, () => buttons.map((action) => button(action, intent.id)));
}

export function showActivity({ intents, signer, sections: { account } }) {
  const unfinished = intents.filter(isUnfinished);
  const events = account.value?.in_flight ?? [];
  for (const [id, rows] of [
    ["#unfinished", unfinished],
    ["#ended", intents.filter((intent) => !isUnfinished(intent))],
  ]) {
    keep(
      $(id),
      rows,
      (intent) => intent.id,
      item,
      (node, intent) => showIntent(node, intent, signer),
    );
  }
  keep(
    $("#unfinalized"),
    events,
    (event) => events.indexOf(event),
    item,
    (node, event) => {
      write($("b", node), title(event.text));
      write(
        $("small", node),
        `Final in about ${span(event.final_in_s)} on ${chainName(event.chain)}`,
      );
    },
  );
  const unknown = account.value?.in_flight_unknown;
  const isSettled = account.value && !unfinished.length && !events.length;
  write(
    $("#settled"),
    unknown ? `More may be in flight: ${unknown}` : isSettled ? "Nothing is in flight." : "",
  );
}
