// The explorer: the accounts and auctions that this keeper knows under an ID. The ID is the
// address's fragment, so a link can be shared, and works on any keeper.

import { $, count, dated, health, html, known, redraw, usd, usdDown, write } from "../common.js";
import { KINDS } from "./auctions.js";
import { avatar, explore } from "./draw.js";

const REFRESH_MS = 3_000;
const STAGES = {
  awarded: "Not executed yet",
  executed: "Executed",
  paid: "Executed and paid",
  settled: "Executed",
  "on duty": "On duty",
  voided: "Voided: the account recovered",
  missed: "Not executed in time",
  unknown: "Its end was not seen here",
};
const UNPAID = { executed: "Not collected yet", unknown: "Not seen here" };

const panel = $("#explorer");
const input = $("header input");
const asked = { at: 0, isWaiting: false };

const short = (id) => `${id.slice(0, 6)}…${id.slice(-4)}`;
const link = (id) => explore(id, short(id));
const price = known((e8) => usd(Math.floor(e8 / 100)));
const fact = (name, ...value) => html("div", {}, html("dt", {}, name), html("dd", {}, ...value));

function accountCard(account) {
  const holding = (leg) =>
    html(
      "li",
      {},
      html("b", {}, usdDown(leg.uusd)),
      html("span", {}, [leg.amount, leg.venue, leg.chain].filter(Boolean).join(" · ")),
    );
  return html(
    "article",
    "account",
    html("h3", {}, "Account ", link(account.id)),
    account.legs.length
      ? html(
          "dl",
          {},
          fact("Health factor", health(account.health_ppm)),
          fact("Equity", usdDown(account.equity_uusd)),
          fact("Initial margin", usd(account.imr_uusd)),
          fact("Maintenance margin", usd(account.mmr_uusd)),
        )
      : html("p", {}, "It holds nothing and owes nothing now."),
    html("ol", {}, ...account.legs.map(holding)),
  );
}

function liquidationFacts({ liquidation: done, market, stage }) {
  const sent = done.transaction && fact("Transaction", link(done.transaction));
  if (done.size === "0") return [fact("Closed", "Nothing: it was closed before"), sent];
  const payments = done.payments.map(({ uusd, chain, transaction }) =>
    fact("Payment", transaction ? explore(transaction, usd(uusd)) : usd(uusd), ` on ${chain}`),
  );
  const debt = fact("Bad debt", usd(done.bad_debt_uusd));
  debt.className = "debt";
  return [
    fact("Closed", `${done.size} ${market}`),
    fact("Price", price(done.price_e8)),
    fact("Bonus", usd(done.bonus_uusd)),
    ...(payments.length ? payments : [fact("Payment", UNPAID[stage] ?? "None")]),
    done.bad_debt_uusd && debt,
    sent,
  ];
}

/** Return an auction with all bids if it is the only result, or else with those of `id`. */
function auctionCard(auction, id, isAlone) {
  const { liquidation: done, winner, kind } = auction;
  const bid = ({ keeper, uusd, why }) =>
    html(
      "li",
      "offer",
      avatar(keeper),
      link(keeper),
      html("b", {}, usd(uusd)),
      html("span", {}, html("b", {}, keeper === winner ? "Won. " : "Lost. "), why),
    );
  const bids = auction.bids.filter(({ keeper }) => isAlone || keeper === id);
  const all = `${count(auction.bids.length)} ${auction.bids.length === 1 ? "bid" : "bids"}`;
  return html(
    "article",
    "auction",
    html(
      "h3",
      {},
      explore(auction.id, `${KINDS[kind]} ${auction.id.slice(2, 14)}`),
      html("small", {}, `${dated(done?.at_ms ?? auction.at_ms)} · ${auction.chain}`),
      html("small", {}, STAGES[done && auction.stage === "unknown" ? "executed" : auction.stage]),
    ),
    html(
      "dl",
      {},
      auction.account && fact("Account", link(auction.account)),
      ...(done ? liquidationFacts(auction) : [fact("Value", usd(auction.value_uusd))]),
      fact("Winner", link(winner)),
      auction.executor && auction.executor !== winner && fact("Executor", link(auction.executor)),
      fact(
        kind === "liquidation" ? "Auction price" : "Rebate",
        `${usd(auction.price_uusd)}, `,
        isAlone ? all : explore(auction.id, all),
      ),
    ),
    html("ol", {}, ...bids.map(bid)),
    isAlone && auction.lacks && html("p", "note", auction.lacks),
  );
}

function reachText({ since_ms: since, missed_views: missed, accounts, auctions }) {
  if (since === null) return "This keeper has no final view yet.";
  return [
    !accounts.length && !auctions.length && "Nothing was found. Give a wallet's address in full.",
    `This keeper has the auctions since ${dated(since)}.`,
    missed && `It has missed ${count(missed)} views, whose auctions another keeper can have.`,
    auctions.some((one) => one.liquidation?.payments.length) &&
      "A payment settles all of an account’s losses until then.",
  ]
    .filter(Boolean)
    .join(" ");
}

function show(result, q) {
  const { id = q, accounts = [], auctions = [], older = null } = result;
  write($("h2", panel), result.error ? "Search" : id);
  write($(".reach", panel), result.error ?? reachText(result));
  // An auction's card stays while its account's figures move, so that its text can be selected.
  const [top, list] = $(".results", panel).children;
  redraw(top, accounts, () => accounts.map(accountCard));
  redraw(list, [id, auctions], () =>
    auctions.map((one) => auctionCard(one, id, auctions.length === 1)),
  );
  Object.assign($(".older", panel), {
    hidden: !older,
    href: `#${encodeURIComponent(id)}/${older}`,
  });
}

async function search() {
  const fragment = location.hash;
  const [q, before = ""] = fragment.slice(1).split("/");
  panel.hidden = !q;
  if (!q) return;
  Object.assign(asked, { at: Date.now(), isWaiting: true });
  const result = await fetch(`network/search?${new URLSearchParams({ q, before })}`)
    .then((answer) => answer.json())
    .catch(() => ({ error: "This keeper does not answer. The page retries automatically." }));
  asked.isWaiting = false;
  if (location.hash === fragment) show(result, q);
}

/** Repeat the search on screen every few seconds. */
export function refreshSearch() {
  if (!asked.isWaiting && Date.now() - asked.at >= REFRESH_MS) search();
}

$("header form").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = input.value.trim().split("#").pop(); // a shared link may be pasted
});
window.addEventListener("hashchange", () => {
  show({ error: "Searching." }, "");
  search();
  $("h2", panel).focus();
});
search();
