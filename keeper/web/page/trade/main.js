// Polls the command's state, passes it to each part of the page, and marks what is out of date.
import { $, health, usd, usdDown, vouch, write } from "../common.js";
import { showActivity } from "./activity.js";
import { showChart } from "./chart.js";
import { level, nameChains, span, title } from "./format.js";
import { showMap } from "./map.js";
import { SILENCE, command, enter } from "./session.js";
import { signNext } from "./signing.js";
import { showTables } from "./tables.js";
import { chosenMarket, showTicket } from "./ticket.js";
import { showWarnings } from "./warnings.js";

const POLL_MS = 500;
const STALE_S = 15;
const SLOW_STALE_S = 45; // the history and the pools are read less often
const SIGNERS = { key: "Key", wallet: "Wallet", "": "Read only" };
const UNKNOWN_PARTS = {
  coins: "bitcoin collateral",
  cover: "the pools' cover",
  parameters: "changes of the margins",
  debts: "unsettled results",
  final_state: "the final state",
  requests: "loans and requests",
  confirmation: "a second keeper's confirmation",
};

let state;
let receivedAt;
let failure = "";

/** Return a section's age in seconds. It also grows while the command does not answer. */
const age = (section) => (section?.age_s ?? Infinity) + Math.abs(Date.now() - receivedAt) / 1000;

function showUnknown(unknown) {
  const parts = Object.keys(unknown).map((part) => UNKNOWN_PARTS[part] ?? part);
  $("#unknown").hidden = !parts.length;
  write($("#unknown summary"), `These figures lack ${new Intl.ListFormat("en").format(parts)}`);
  write($("#unknown .note"), [...new Set(Object.values(unknown))].map(title).join("\n"));
}

function showFigures(account) {
  showUnknown(account.unknown);
  write($("#equity"), usdDown(account.equity_uusd));
  write($("#free"), usdDown(account.free_collateral_uusd));
  write($("#required"), usd(account.requirement_uusd));
  for (const [id, ppm] of [
    ["#health", account.health_ppm],
    ["#keepers-health", account.keepers_health_ppm],
  ]) {
    write(
      $(id),
      ppm === null && account.health_ppm !== null && !account.keepers_health_unknown
        ? "Not final"
        : health(ppm),
    );
    // Without its bitcoin, a healthy account looks lost.
    $(id).className = account.unknown.coins ? "" : level(ppm);
  }
}

/** Return the page's state and its label. Only "live" has green. */
function liveness() {
  const account = state?.sections.account;
  if (!account?.value) return ["connecting", "Connecting"];
  if (!(age(account) <= STALE_S)) return ["stale", `Stale: ${span(age(account))} old`];
  if (failure) return ["halted", "Offline"];
  if (state.stopped_chains.length || account.error) return ["stale", "Stale"];
  if (state.keepers_problem === null) return ["connecting", "Connecting"];
  return state.keepers_problem ? ["halted", "Keepers not ready"] : ["live", "Live"];
}

function noteSilence() {
  if (!document.hidden) failure ||= SILENCE;
  showFreshness();
}

function showFreshness() {
  const { history, pools } = state?.sections ?? {};
  const [status, label] = liveness();
  const isStale = status === "stale";
  document.body.dataset.state = status;
  write($("#state"), label);
  for (const id of ["#figures", "#map", "#positions", "#unfinalized"])
    $(id).dataset.stale = isStale;
  $("#unfinished").dataset.stale = Boolean(failure);
  $("#history").dataset.stale = age(history) > SLOW_STALE_S;
  $("#pools").dataset.stale = age(pools) > SLOW_STALE_S;
  const market = chosenMarket();
  const prices =
    state?.sections[`prices ${market?.chain ?? state.chains.find((chain) => chain.venue)?.id}`];
  const priceError = prices?.error || market?.error;
  $("#chart").dataset.stale = Boolean(market?.error) || age(prices) > STALE_S;
  showWarnings(state, [
    failure,
    priceError && `the price cannot be read: ${priceError}`,
    market?.stopped,
  ]);
}

function show() {
  if (!state) return;
  const account = state.sections.account.value;
  nameChains(state.chains);
  write(
    $("#owner"),
    `${SIGNERS[state.signer]} · ${state.owner.slice(0, 6)}…${state.owner.slice(-4)}`,
  );
  $("#owner").title = state.owner;
  showTicket(state);
  showChart(state, chosenMarket());
  showTables(state);
  showActivity(state);
  if (!account) return;
  showFigures(account);
  showMap(state);
}

async function poll() {
  // A hidden tab needs no figures, but its wallet must still be asked for an intent's next step.
  if (
    document.hidden &&
    state &&
    !(state.signer === "wallet" && state.intents.some((intent) => intent.state === "running"))
  )
    return;
  try {
    state = await command("state");
    receivedAt = Date.now();
    failure = "";
    vouch(liveness()[0] === "live", noteSilence);
    show();
    signNext(state);
  } catch (error) {
    failure = error.message;
    vouch(false);
  }
  showFreshness();
}

window.addEventListener("hashchange", enter);
window.addEventListener("resize", show);
$("#chart").addEventListener("change", show);
document.addEventListener("visibilitychange", showFreshness);
setInterval(showFreshness, POLL_MS);

await enter();
for (;;) {
  await poll();
  await new Promise((resolve) => setTimeout(resolve, POLL_MS));
}
