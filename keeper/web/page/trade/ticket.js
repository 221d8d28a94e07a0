// Keeps the forms' choices and hints current, and passes the open form's text to the preview.
import { $, $$, html, percent, redraw, usdDown, write } from "../common.js";
import { TRIGGERS, chainName, price, title } from "./format.js";
import { confirm, requestPreview } from "./preview.js";

const PARTS = ["10%", "25%", "50%", "100%"];
const LEVERAGES = ["1×", "2×", "3×", "4×", "Max"];
const CHIPS = { long: LEVERAGES, short: LEVERAGES, reverse: ["25%", "50%", "100%", "Max"] };
let state;
let markets = [];
let form = $("#trade");
let isUntouched = true;

const marketKey = ({ chain, market }) => `${chain} ${market}`;
const amounts = (within) => $$("[data-amount]", within);
export const chosenMarket = () =>
  markets.find((market) => marketKey(market) === $("#market").value);

/** Give a list its options, each a value and a label, and keep the choice. */
function offer(select, options) {
  const chosen = select.value;
  redraw(select, options, () =>
    options.map(([value, label]) => new Option(label, value, false, String(value) === chosen)),
  );
}

function stopsHint(account, market) {
  const position =
    market && account?.positions.find((held) => marketKey(held) === marketKey(market));
  if (!position)
    return market ? `No position in ${market.market} on ${chainName(market.chain)}.` : "";
  const stored = position.triggers
    .filter(({ watcher }) => watcher !== "this computer")
    .map(({ kind, price_e8: e8 }) => `${TRIGGERS[kind]} ${price(e8)}`);
  return `${position.size > 0 ? "Long" : "Short"} in ${market.market} on ${chainName(market.chain)}. ${stored.join(", ") || "No stop yet"}. An empty field changes nothing.`;
}

/** @param {Record<string, string>} fields */
function hint({ chain, token, side, source }) {
  const account = state.sections.account.value;
  const market = chosenMarket();
  if (form.id === "trade")
    return market
      ? `${side === "reverse" ? "New position in " : ""}${market.market} on ${chainName(market.chain)}`
      : "";
  if (form.id === "stops") return stopsHint(account, market);
  if (form.id === "lend") {
    const pool = state.sections.pools.value?.find((listed) => listed.chain === Number(chain));
    return side === "leave"
      ? `Yours ${usdDown(pool?.yours_uusd)}`
      : `Free ${usdDown(account?.lendable_uusd)} · yield ${percent(pool?.yield_ppm)} a year`;
  }
  const { wallet = "–", withdrawable = "–" } = state.texts.balances?.[`${chain} ${token}`] ?? {};
  if (form.id !== "withdraw") return `Wallet ${wallet}`;
  return source === "account" ? `Free there ${withdrawable}` : "Paid on another chain";
}

function showChoices() {
  const { chain, token } = form.elements;
  const balances = state.sections.account.value?.balances ?? [];
  if (chain)
    offer(
      chain,
      state.chains
        .filter(({ venue }) => venue || form.id !== "lend")
        .map(({ id, name }) => [id, title(name)]),
    );
  if (token)
    offer(
      token,
      balances
        .filter((held) => held.chain === Number(chain.value))
        .map((held) => [held.token, held.token]),
    );
}

function showForm() {
  for (const tab of $("#ticket nav").children) {
    tab.ariaPressed = tab.value === form.id;
    $(`#${tab.value}`).hidden = tab.value !== form.id;
  }
  if (!state) return;
  showChoices();
  for (const label of form.querySelectorAll(".opening")) {
    label.hidden = form.elements.side.value === "close";
    $("input", label).disabled = label.hidden;
  }
  /** @type {Record<string, string>} */
  const fields = { form: form.id, ...Object.fromEntries(new FormData(form)) };
  const market = chosenMarket();
  if (["trade", "stops", "protect"].includes(form.id)) fields.market = market?.market ?? "";
  if (["trade", "stops"].includes(form.id)) fields.chain = String(market?.chain ?? "");
  const chips = CHIPS[fields.side] ?? (fields.source === "wallet" ? [] : PARTS);
  const label = (value) => (value === "100%" && chips === PARTS ? "Max" : value);
  if ($(".chips", form))
    redraw($(".chips", form), chips, () =>
      chips.map((value) => html("button", { class: "chip", type: "button", value }, label(value))),
    );
  if (form.id === "trade")
    form.elements.slippage.placeholder = fields.side === "close" ? "No limit" : "2";
  if ($(".hint", form)) write($(".hint", form), hint(fields));
  requestPreview({
    fields,
    isFilled: form.id === "exit" || amounts(form).some((input) => input.value.trim()),
    canSign: Boolean(state.signer),
  });
}

/** Open a form with some of its fields set, and optionally for another market. */
export function openForm(name, values = {}, market = null) {
  form = $(`#${name}`);
  isUntouched = false;
  if (market) $("#market").value = marketKey(market);
  if (state) showChoices();
  if (values.side && values.side !== form.elements.side.value) amounts(form)[0].value = "";
  for (const [field, value] of Object.entries(values)) form.elements[field].value = value;
  showForm();
  $("#ticket").scrollIntoView({ block: "nearest" });
}

export function showTicket(latest) {
  state = latest;
  markets = state.chains.flatMap(({ id }) =>
    (state.sections[`prices ${id}`]?.value ?? []).map((market) => ({ ...market, chain: id })),
  );
  offer(
    $("#market"),
    markets.map((market) => [
      marketKey(market),
      `${market.market} · ${title(chainName(market.chain))}`,
    ]),
  );
  $("#ticket nav [value=exit]").hidden = !state.sections.exit.value?.length && form.id !== "exit";
  const account = state.sections.account.value;
  if (isUntouched && account) {
    // an empty account begins with a deposit, and any other with its position
    const held = account.positions
      .map(marketKey)
      .find((key) => markets.some((market) => marketKey(market) === key));
    form = $(
      [...account.balances, ...account.coins].some((balance) => balance.deposited)
        ? "#trade"
        : "#deposit",
    );
    if (held) $("#market").value = held;
  }
  showForm();
}

async function submit() {
  const submitted = form;
  const clear = () => {
    for (const input of submitted.querySelectorAll("[data-amount], [data-price]")) input.value = "";
    if (submitted.elements.force) submitted.elements.force.checked = false;
  };
  if (!(await confirm(clear))) return;
  if (form.id === "deposit") form = $("#trade");
  showForm();
}

$("main").addEventListener("input", ({ target }) => {
  isUntouched = false;
  const [amount] = amounts(form);
  // It was a part of something else.
  if (["side", "source"].includes(target.name) && /[%×x]/.test(amount.value)) amount.value = "";
  // It was an opening's limit.
  if (target.name === "side" && target.value === "close") form.elements.slippage.value = "";
  showForm();
});
$("#ticket").addEventListener("submit", (event) => event.preventDefault());
$("#ticket").addEventListener("click", ({ target, detail: clicks }) => {
  if (target.matches("nav button")) openForm(target.value);
  else if (target.matches(".chip"))
    openForm(form.id, { [target.dataset.field ?? amounts(form)[0].name]: target.value });
  else if (target.id === "confirm" && clicks < 2) submit();
});
showForm();
