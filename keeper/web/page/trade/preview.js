// Shows the command's plan for a form. The button confirms only the plan on screen, by its id.
import { $, health, html, percent, redraw, usd, write } from "../common.js";
import { chainName, price, span, title } from "./format.js";
import { command } from "./session.js";

const TYPING_MS = 200;
const REFRESH_MS = 10_000;
const RETRY_MS = 3_000;
const UNQUOTED = { feed: "The feed's next price", none: "Unknown" };
let wanted;
let shown;
let timer;
let isAsking = false;
let isConfirming = false;

function figures({ intent, order }) {
  const wait = order?.wait_s ?? intent?.expected_s;
  const daily = order?.rates?.daily_uusd;
  if (wanted.fields.form === "protect") return [];
  if (wanted.fields.form === "stops") return [["Gas, about", usd(intent?.gas_uusd)]];
  const { worst_e8: worst, slippage_ppm: slippage } = intent?.steps.at(-1)?.terms ?? {};
  const limit = slippage ? `${percent(slippage)} from the price when sent` : price(worst);
  const trade = [
    ["Order value", usd(order?.notional_uusd)],
    ["Expected price", UNQUOTED[order?.price_source] ?? price(order?.expected_price_e8)],
    order?.price_source === "exchanges" && ["Price impact, included", usd(order.impact_uusd)],
    ["Worst price", worst === 0 ? "No limit" : limit],
    ["Liquidation price", price(order?.liquidation_price_e8)],
    ["Health afterwards", health(order?.health_ppm)],
    order?.rates && [
      "Funding, borrowing a year",
      `${percent(order.rates.funding_rate_ppm)}, ${percent(order.rates.borrowing_rate_ppm)}`,
    ],
    order?.rates && [
      daily < 0 ? "Holding earns" : "Holding costs",
      `${usd(Math.abs(daily))} a day`,
    ],
  ];
  return [
    ...(wanted.fields.form === "trade" ? trade : []),
    [intent?.routes.length ? "Fees, at most" : "Fees", usd(order?.fees_uusd ?? intent?.fees_uusd)],
    order?.spread_uusd && ["Spread if the feed is quiet", usd(order.spread_uusd)],
    order?.discount_uusd && ["Discount on the tokens that pay", usd(order.discount_uusd)],
    ["Gas, about", usd(intent?.gas_uusd)],
    ["Expected wait", wait ? span(wait) : "–"],
  ].filter(Boolean);
}

const route = ({ name, origin, cost_uusd: cost, seconds, trust, refundable, reason }) =>
  html(
    "li",
    { "data-chosen": !reason },
    html("b", {}, `${name} from ${chainName(origin)}`),
    html("span", {}, cost && `${usd(cost)} · ${span(seconds)}`),
    html(
      "small",
      {},
      title(
        reason || `best route · ${trust} · ${refundable ? "refunded if it is late" : "no refund"}`,
      ),
    ),
  );

function details({ intent, order }) {
  const steps = ["withdraw", "stops", "protect", "exit"].includes(wanted.fields.form)
    ? intent.steps
    : [];
  const cautions = [...intent.cautions, order?.price_source === "none" && order.price_note];
  return [
    html("ul", "routes", ...intent.routes.map(route)),
    html("ol", "note", ...steps.map((step) => html("li", {}, title(step.text)))),
    ...[...new Set([...intent.notes, order?.price_note, order?.rates?.note, order?.payment])]
      .filter(Boolean)
      .map((note) => html("p", cautions.includes(note) ? "caution" : "note", `${title(note)}.`)),
  ];
}

function show(preview, refusal = "") {
  shown = preview;
  redraw($("#preview"), [preview, wanted.fields.form], () => [
    html(
      "dl",
      {},
      ...figures(preview ?? {}).flatMap(([name, value]) => [
        html("dt", {}, name),
        html("dd", {}, value),
      ]),
    ),
    ...(preview ? details(preview) : []),
  ]);
  write($("#refusal"), refusal);
  const { force } = $(`#${wanted.fields.form}`).elements;
  if (force) force.parentNode.hidden = !force.checked && !refusal.includes("--force");
  const waiting = !wanted.isFilled ? "Enter an amount" : refusal ? "Not possible" : "Checking…";
  write(
    $("#confirm"),
    !wanted.canSign ? "Read only" : preview ? title(preview.intent.goal) : waiting,
  );
  $("#confirm").disabled = !preview || !wanted.canSign || isConfirming;
  $("#confirm").dataset.side = wanted.fields.side ?? "";
}

function askAfter(ms) {
  clearTimeout(timer);
  if (wanted.isFilled) timer = setTimeout(ask, ms);
}

async function ask() {
  if (isAsking || isConfirming || document.hidden) return askAfter(TYPING_MS);
  const asked = wanted;
  isAsking = true;
  const [preview, refusal] = await command("preview", asked.fields).then(
    (value) => [value],
    (error) => [null, error.message],
  );
  isAsking = false;
  if (asked !== wanted) return;
  show(preview, refusal);
  askAfter(preview ? REFRESH_MS : RETRY_MS);
}

export function requestPreview(form) {
  if (JSON.stringify(form) === JSON.stringify(wanted)) return;
  wanted = form;
  show(null);
  askAfter(TYPING_MS);
}

/** Confirm the plan on screen, and return whether the command has accepted it.
 * The form is cleared first, so a lost answer leaves nothing that could be confirmed again. */
export async function confirm(clearForm) {
  const { id, goal } = shown.intent;
  isConfirming = true;
  clearForm();
  requestPreview({ ...wanted, isFilled: false });
  const failure = await command("confirm", { id }).then(
    () => "",
    (error) => `${title(goal)}: ${error.message}`,
  );
  isConfirming = false;
  write($("#say"), failure);
  return !failure;
}
