// The auctions, each as five steps: commits, bids, award, execution and payment.
// The keeper sends no amount before the reveal, so an open auction has only its commitments.

import { $, count, html, icon, keep, redraw, set } from "../common.js";
import { avatar, colour, dollars, explore, initials, price, shortName, slide } from "./draw.js";

const ROWS = 8;
const OPEN_ROWS = 2;
const ENDED_ROWS = 2; // ended auctions keep some rows, also during a crash
const MAX_BIDS = 4;
const MAX_COMMITS = 5;
export const KINDS = { liquidation: "Liquidation", order: "Order", duty: "Standby duty" };
const STEPS = ["Commits", "Bids", "Award", "Execution", "Payment"];

const panel = $("#auctions");
const list = $(".rows", panel);

const isRunning = (auction) => ["awarded", "executed"].includes(auction.stage);
const lines = (first, second) =>
  html("span", "lines", html("b", {}, first), second && html("small", {}, second));
const badge = (name) => html("span", `badge ${name}`, icon(name));
const waiting = (text, detail) => ["running", html("span", "badge waits"), lines(text, detail)];
const ended = (state, text, detail) => [state, badge(state), lines(text, detail)];

// Each of the following functions returns a step's state, and then its content.

function commits(auction) {
  const isOpen = auction.stage === "open";
  const more = auction.commits.length - MAX_COMMITS;
  if (!auction.commits.length) return isOpen ? waiting("Open") : ["done"];
  const locks = auction.commits
    .slice(0, MAX_COMMITS)
    .map((keeper) =>
      html(
        "span",
        { class: "commit", title: `Commitment of ${keeper}`, "--c": colour(keeper) },
        icon("lock"),
      ),
    );
  return ["done", html("span", "commits", ...locks), more > 0 && html("small", {}, `+${more}`)];
}

function bids(auction) {
  if (auction.stage === "open")
    return auction.commits.length ? waiting("Hidden", "until the reveal") : ["ahead"];
  if (!auction.bids.length) return ended("none", "Not seen");
  const most = Math.max(auction.most_uusd, ...auction.bids.map((bid) => bid.uusd), 1);
  const rows = auction.bids.slice(0, MAX_BIDS).map((bid) =>
    html(
      "span",
      {
        class: "bid",
        title: `${bid.keeper}${bid.counted ? "" : "\nThe rules set this bid aside."}`,
        "data-won": bid.keeper === auction.winner,
        "data-counted": bid.counted,
        "--c": colour(bid.keeper),
        "--share": bid.uusd / most,
      },
      html("small", "bidder", initials(bid.keeper)),
      html("span", "track", html("i")),
      html("small", {}, price(bid.uusd)),
    ),
  );
  const more = auction.bids.length - MAX_BIDS;
  return ["done", html("span", "bids", ...rows), more > 0 && html("small", {}, `+${more}`)];
}

function award(auction) {
  if (auction.winner === null) return ["ahead"];
  const verb = auction.kind === "liquidation" ? "pays" : "rebate";
  return [
    "done",
    avatar(auction.winner),
    lines(shortName(auction.winner), `${verb} ${price(auction.price_uusd)}`),
  ];
}

function execution(auction) {
  const { stage, chain, executor } = auction;
  const verb = auction.kind === "order" ? "Filled" : "Executed";
  if (auction.closed_nothing) return ended("none", "Closed nothing", chain);
  if (auction.executed_view !== null) {
    return executor && executor !== auction.winner
      ? ["done", avatar(executor), lines(verb, chain)]
      : ended("done", verb, chain);
  }
  if (stage === "awarded")
    return waiting(auction.kind === "order" ? "Filling" : "Executing", chain);
  if (stage === "on duty") return ended("done", "On duty", chain);
  if (stage === "missed") return ended("failed", "Missed", chain);
  if (stage === "voided") return ended("none", "Voided", "account recovered");
  return stage === "open" ? ["ahead"] : ended("none", "Not seen");
}

function payment(auction) {
  if (auction.stage === "executed") return waiting("Paying", auction.payment_chain);
  if (auction.stage === "paid") return ended("done", "Paid", auction.payment_chain);
  if (auction.stage === "settled") return ended("none", "None due");
  return auction.executed_view === null ? ["ahead"] : ended("none", "Not seen");
}

function drawRow(row, auction) {
  const views = [
    auction.opened_view,
    auction.award_view,
    auction.award_view,
    auction.executed_view,
    auction.paid_view,
  ];
  set(row, {
    "data-stage": auction.stage,
    "data-kind": auction.kind,
    "--winner": auction.winner ? colour(auction.winner) : "var(--soft)",
  });
  const [id, value] = [auction.award ?? auction.account, dollars(auction.value_uusd)];
  redraw(row.firstChild, [auction.value_uusd, auction.market, auction.award], () => [
    html("span", "badge kind", icon(auction.kind)),
    lines(
      id ? explore(id, value) : value,
      `${KINDS[auction.kind]} ${auction.market.replace(/-USD$/, "")}`,
    ),
  ]);
  [commits, bids, award, execution, payment].forEach((step, at) => {
    const [state, ...content] = step(auction);
    const cell = row.children[at + 1];
    set(cell, {
      "data-step": state,
      title: views[at] === null ? STEPS[at] : `${STEPS[at]}: view ${count(views[at])}`,
    });
    redraw(
      cell,
      [state, content.map((part) => part.textContent), at === 0 && auction.commits],
      () => content,
    );
  });
}

export function showAuctions(auctions) {
  const awarded = auctions.filter((one) => one.stage !== "open");
  const open = auctions
    .filter((one) => one.stage === "open")
    .slice(0, Math.max(OPEN_ROWS, ROWS - awarded.length));
  const done = awarded.filter((one) => !isRunning(one));
  const running = awarded
    .filter(isRunning)
    .slice(0, ROWS - open.length - Math.min(ENDED_ROWS, done.length));
  const chosen = new Set([...open, ...running, ...done].slice(0, ROWS));
  set(panel, { "data-empty": !chosen.size });
  slide(list, () =>
    keep(
      list,
      auctions.filter((one) => chosen.has(one)),
      (one) => one.id,
      () =>
        html(
          "li",
          {},
          html("div", "subject"),
          ...STEPS.map((name) => html("div", { class: "step", role: "group", "aria-label": name })),
        ),
      drawRow,
    ),
  );
}
