// Draws which collateral secures what: each chain's vault, the one account, and each chain's venue.
import { $, health, html, redraw, svg, usd, usdDown, write } from "../common.js";
import {
  chainName,
  chainTag,
  colour,
  level,
  profit,
  result,
  side,
  span,
  title,
  units,
} from "./format.js";

const VAULT_EVENTS = ["deposit", "withdrawal"];
const list = (rows) =>
  new Intl.ListFormat("en").format([...new Set(rows.map((row) => chainName(row.chain)))]);
const row = (left, right) => html("p", {}, html("span", {}, ...left), right);

function card(chain, role, rows, absent, pending) {
  return html(
    "li",
    {
      "--c": colour(chain),
      "data-chain": chain,
      "data-used": rows.length > 0,
      "data-pending": pending.length > 0,
    },
    row([chainTag(chain)], html("small", {}, role)),
    ...rows,
    !rows.length && html("small", {}, absent),
    ...pending.map((text) => html("small", "pending", text)),
  );
}

function unfinalized(account, chain, inVault) {
  const events = account.in_flight.filter(
    (event) => event.chain === chain && VAULT_EVENTS.includes(event.kind) === inVault,
  );
  const kinds = [...new Set(events.map((event) => event.kind))].join(", ");
  return events.length
    ? [`${title(kinds)}: final in ${span(Math.max(...events.map((event) => event.final_in_s)))}`]
    : [];
}

function vault(chain, account, sentSteps) {
  const rows = [...account.balances, ...account.coins]
    .filter((balance) => balance.chain === chain && balance.deposited)
    .map((balance) =>
      row(
        [html("b", {}, units(balance.deposited, balance.decimals)), ` ${balance.token}`],
        html("small", {}, usd(balance.value_uusd)),
      ),
    );
  const transfers = sentSteps
    .filter((step) => step.chain === chain && ["bridge", "order"].includes(step.action))
    .map(
      ({ terms }) =>
        `Transfer to ${terms.destination ? chainName(terms.destination) : "another chain"}`,
    );
  return card(chain, "Collateral", rows, "Nothing deposited", [
    ...unfinalized(account, chain, true),
    ...transfers,
  ]);
}

function venue({ chain, pending_orders: orders }, account, pools) {
  const rows = account.positions
    .filter((position) => position.chain === chain)
    .map((position) =>
      row(
        [
          side(position.size),
          " ",
          html("b", {}, units(position.size, position.decimals)),
          ` ${position.market}`,
        ],
        result(profit(position)),
      ),
    );
  const pool = pools.find((listed) => listed.chain === chain);
  const pending = [
    ...unfinalized(account, chain, false),
    orders && `Orders to fill: ${orders}`,
    pool?.joining_uusd && `${usd(pool.joining_uusd)} joins the pool`,
    pool?.leaving_uusd && `${usd(pool.leaving_uusd)} leaves the pool`,
  ];
  const node = card(chain, "Positions", rows, "No position", pending.filter(Boolean));
  if (pool?.yours_uusd)
    node.append(html("small", "lent", `${usd(pool.yours_uusd)} lent to the pool`));
  return node;
}

/** The ring is empty at a health of 1, where keepers liquidate. */
function ring({ equity_uusd: equity, health_ppm: ppm }) {
  const share = ppm == null ? 0 : Math.max(0.02, 1 - 1e6 / Math.max(ppm, 1));
  return [
    svg(
      "svg",
      { viewBox: "-50 -50 100 100", class: level(ppm) },
      svg("circle", { r: 47 }),
      share &&
        svg("circle", { r: 47, class: "arc", pathLength: 1, "stroke-dasharray": `${share} 1` }),
    ),
    html("small", {}, "Margin account"),
    html("b", {}, usdDown(equity)),
    html("small", level(ppm), ppm == null ? "Equity" : `Health ${health(ppm)}`),
  ];
}

/**
 * Return the curve from one element to the next, which is on its right or, on a phone, below it.
 */
function curve(from, to) {
  const [frame, a, b] = [$(".graph"), from, to].map((node) => node.getBoundingClientRect());
  const point = (box, x, y) => [
    box.left - frame.left + x * box.width,
    box.top - frame.top + y * box.height,
  ];
  const isRow = matchMedia("(min-width: 700px)").matches;
  const [[x1, y1], [x2, y2]] = isRow
    ? [point(a, 1, 0.5), point(b, 0.02, 0.5)]
    : [point(a, 0.5, 1), point(b, 0.5, 0.02)];
  const bend = isRow
    ? [(x1 + x2) / 2, y1, (x1 + x2) / 2, y2]
    : [x1, (y1 + y2) / 2, x2, (y1 + y2) / 2];
  return `M${x1} ${y1}C${bend} ${x2} ${y2}`;
}

function showLinks() {
  const links = [
    ...[...$(".vaults").children]
      .filter((node) => node.offsetWidth)
      .map((node) => ({ ...node.dataset, d: curve(node, $(".account")) })),
    ...[...$(".venues").children]
      .filter((node) => node.offsetWidth)
      .map((node) => ({ ...node.dataset, d: curve($(".account"), node) })),
  ];
  redraw($(".links"), links, () =>
    links.map(({ chain, used, pending, d }) =>
      svg(
        "g",
        { "--c": colour(Number(chain)), "data-used": used, "data-pending": pending },
        svg("path", { d, class: "band" }),
        svg("path", { d }),
      ),
    ),
  );
}

export function showMap({ chains, sections, intents }) {
  const account = sections.account.value;
  const pools = sections.pools.value ?? [];
  const funded = [...account.balances, ...account.coins].filter((balance) => balance.deposited);
  const vaults = [...new Set([...chains.map(({ id }) => id), ...funded.map(({ chain }) => chain)])];
  const sentSteps = intents
    .filter(({ state }) => ["running", "waiting", "interrupted"].includes(state))
    .flatMap((intent) => intent.steps)
    .filter((step) => step.state === "sent");
  const secured = account.positions.length
    ? `secures positions on ${list(account.positions)}`
    : "can secure positions on any chain";
  write(
    $("#map .note"),
    funded.length
      ? `Collateral on ${list(funded)} ${secured}`
      : "Deposit on any chain, and trade on any other",
  );
  redraw($(".vaults"), [account, sentSteps], () =>
    vaults.map((chain) => vault(chain, account, sentSteps)),
  );
  redraw($(".account"), account, () => ring(account));
  redraw($(".venues"), [account, pools], () =>
    account.venues.map((state) => venue(state, account, pools)),
  );
  showLinks();
}
