// Shows the positions, the history and the pools.
import { $, html, keep, percent, redraw, usd, write } from "../common.js";
import {
  TRIGGERS,
  chainTag,
  date,
  price,
  profit,
  result,
  side,
  title,
  units,
  watcher,
} from "./format.js";
import { command } from "./session.js";
import { openForm } from "./ticket.js";

function button(label, ...form) {
  const node = html("button", "chip", label);
  node.addEventListener("click", () => openForm(...form));
  return node;
}

function leverage({ size, decimals, price_e8: e8, equity_uusd: equity }) {
  return e8 && equity > 0
    ? `${(((Math.abs(size) / 10 ** decimals) * e8) / 100 / equity).toFixed(2)}×`
    : "–";
}

const change = (amount, decimals) =>
  amount && ` ${amount > 0 ? "+" : "−"}${units(amount, decimals)}`;

function totalsText({ total_rows: rows, totals_unknown: unknown }) {
  if (!rows) return unknown && `the totals are unknown: ${unknown}.`;
  return `profit without the open positions: ${rows.map((row) => row.join(" ")).join("; ")}.`;
}

function stops({ triggers }) {
  const lines = triggers.map((trigger) =>
    html(
      "small",
      { title: `${TRIGGERS[trigger.kind]}, watched by: ${watcher(trigger)}` },
      html(
        "span",
        trigger.kind === "stop" ? "soon" : "fine",
        `${title(trigger.kind)} ${price(trigger.price_e8)}`,
      ),
      trigger.share_ppm < 1e6 && ` for ${percent(trigger.share_ppm)}`,
      ` · ${watcher(trigger)}`,
    ),
  );
  return html("span", {}, ...(lines.length ? lines : ["–"]));
}

const POSITIONS = {
  Position: (row) =>
    html(
      "span",
      {},
      side(row.size),
      ` ${units(row.size, row.decimals)} ${row.market}`,
      html("small", {}, chainTag(row.chain)),
    ),
  Leverage: (row) =>
    html("span", { title: "The position's value divided by the account's equity" }, leverage(row)),
  Entry: (row) => price(row.entry_price_e8),
  Price: (row) => price(row.price_e8 || null),
  Liquidation: (row) => price(row.liquidation_price_e8),
  Stops: stops,
  Funding: (row) => usd(Math.round(row.funding_uusd / 1e4) * 1e4),
  "Profit after fees": (row) => result(profit(row)),
  "": (row) =>
    html(
      "span",
      "chips",
      button("Stops", "stops", {}, row),
      button("Reverse", "trade", { side: "reverse", size: "100%" }, row),
      button("Close", "trade", { side: "close", size: "100%", slippage: "" }, row),
    ),
};
const HISTORY = {
  Event: (row) =>
    html(
      "span",
      { title: row.transaction },
      html(
        "b",
        row.kind === "liquidation" ? "act" : "",
        (row.kind === "close" && TRIGGERS[row.trigger]) || title(row.purpose || row.kind),
      ),
      change(row.size ?? row.amount, row.decimals),
      ` ${row.market ?? row.token}`,
      (row.purpose || row.note) && html("small", {}, row.purpose ? title(row.kind) : row.note),
    ),
  Time: (row) => date(row.time),
  Chain: (row) => chainTag(row.chain),
  Price: (row) =>
    html(
      "span",
      {},
      price(row.price_e8 || null),
      typeof row.is_quoted === "boolean" &&
        html("small", {}, row.is_quoted ? "quoted" : "not quoted"),
    ),
  Fees: (row) => usd(row.token ? row.discount_uusd || null : row.fee_uusd),
  "Result before fees": (row) => result(row.realised_uusd),
};
const POOLS = {
  Pool: (row) => chainTag(row.chain),
  Value: (row) => usd(row.value_uusd),
  "In use": (row) => percent(row.utilization_ppm),
  "Yield a year": (row) => percent(row.yield_ppm),
  Yours: (row) => usd(row.yours_uusd),
  Joining: (row) => usd(row.joining_uusd),
  Leaving: (row) => usd(row.leaving_uusd),
  "": (row) =>
    html(
      "span",
      "chips",
      button("Lend", "lend", { side: "lend", chain: row.chain }),
      button("Leave", "lend", { side: "leave", chain: row.chain }),
    ),
};

/** Only changed cells are replaced, so a new price takes no button away from the pointer. */
function showTable(place, columns, rows, notes) {
  const names = Object.keys(columns);
  redraw(place, names, () => [
    html(
      "table",
      {},
      html("thead", {}, html("tr", {}, ...names.map((name) => html("th", { scope: "col" }, name)))),
      html("tbody"),
    ),
    html("p", "note"),
  ]);
  $("table", place).hidden = !rows?.length;
  write($("p.note", place), notes.filter(Boolean).map(title).join("\n"));
  keep(
    $("tbody", place),
    rows ?? [],
    (row) => [row.chain, row.market, rows.indexOf(row)],
    () => html("tr", {}, ...names.map((name) => html("td", { "data-name": name }))),
    (node, row) => {
      for (const [column, name] of names.entries()) {
        redraw(node.children[column], name && row, () => [columns[name](row)]);
      }
    },
  );
}

export function showTables({ sections: { account, history, pools }, texts }) {
  const { equity_uusd, total_profit_unknown: cause } = account.value ?? {};
  const { entries, movements = [], notes = [] } = history.value ?? {};
  const events = entries && [...entries, ...movements].sort((one, other) => other.time - one.time);
  const positions = account.value?.positions.map((position) => ({ ...position, equity_uusd }));
  showTable($("#positions"), POSITIONS, positions, [
    positions?.length === 0 && "no open position.",
    positions?.some((row) => row.total_profit_uusd == null) &&
      `the profit is before the borrowing fee, which is unknown${cause && `: ${cause}`}.`,
    texts.profit && `the account's profit after all costs is ${texts.profit}.`,
  ]);
  showTable($("#history"), HISTORY, events, [
    entries?.length === 0 && "no trade was found.",
    events?.length && totalsText(history.value),
    history.error,
    ...notes,
  ]);
  showTable($("#pools"), POOLS, pools.value, [pools.error]);
}

function chooseTable(name) {
  for (const tab of $("#tables nav").children) {
    tab.ariaPressed = tab.value === name;
    $(`#${tab.value}`).hidden = tab.value !== name;
  }
  $("#export").hidden = name !== "history";
}

async function download() {
  const { csv, notes } = await command("export", {});
  write($("#say"), notes.length ? `The file is incomplete: ${notes.join("; ")}` : "");
  const href = URL.createObjectURL(new Blob([csv], { type: "text/csv" }));
  html("a", { href, download: "flowkeeper-history.csv" }).click();
}

$("#tables nav").addEventListener(
  "click",
  ({ target }) => target.value && chooseTable(target.value),
);
$("#export").addEventListener("click", () =>
  download().catch((error) => write($("#say"), error.message)),
);
chooseTable("positions");
