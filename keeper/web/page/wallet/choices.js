// Renders the charts and the controls. Every figure and each bar's length come from the command.
// An empty field leaves its value to the command, which shows that value as the placeholder.
import { $, copy, html } from "../common.js";

const SHOWN_FUNDS = 3; // further funds that are not chosen are one click away

const field = (name, root) => $(`[name=${name}]`, root);
const ticked = (root) => Array.from(root.querySelectorAll(":checked"), (box) => box.value);
const cards = () => Array.from($("#loans").children);

function checkbox(value, name, checked) {
  const label = copy("#t-check");
  Object.assign($("input", label), { value, checked });
  $(".name", label).textContent = name;
  return label;
}

/** Let a slider write into the field beside it, which holds the choice. */
function linkSlider(part, range, text) {
  const slider = Object.assign($("[type=range]", part), range);
  const input = $(".amount input", part);
  input.value = text;
  slider.addEventListener("input", () => {
    input.value = Number(slider.value).toLocaleString("en", { maximumFractionDigits: 20 });
  });
}

function buildLoan(loan, chosen) {
  const card = copy("#t-loan");
  card.dataset.venue = loan.venue;
  $("h2", card).textContent = card.ariaLabel = loan.name;
  $(".owes", card).textContent = loan.owes;
  field("guarded", card).checked = chosen.guarded;
  linkSlider($(".limit", card), loan.limit_range, chosen.daily_limit);
  $(".sales", card).append(
    ...loan.collaterals.map((symbol) =>
      checkbox(symbol, `Sell ${symbol} as a last resort`, chosen.sell.includes(symbol)),
    ),
  );
  $(".stop", card).hidden = !loan.stop && chosen.stop_loss === null;
  $(".stop .name", card).textContent = loan.stop?.label ?? "Stop loss";
  $(".unit", card).textContent = loan.stop?.unit ?? "";
  field("stops", card).checked = chosen.stop_loss !== null;
  linkSlider($(".stop", card), loan.stop?.range, chosen.stop_loss ?? loan.stop?.suggested ?? "");
  return card;
}

export function buildForm({ payer, loans, funds, choices }, onChange) {
  $("#payer").textContent = payer;
  $("#loans").append(...loans.map((loan) => buildLoan(loan, choices.loans[loan.venue])));
  funds.forEach(({ id, name, value, used }, index) => {
    const label = checkbox(id, name, used);
    $("b", label).textContent = value;
    $(used || index < SHOWN_FUNDS ? "#funds" : "#more-funds div").append(label);
    if (choices.funds) $("input", label).checked = choices.funds.includes(id);
    label.addEventListener("input", () => {
      $("#shared").dataset.chosen = "yes";
    });
  });
  if (choices.funds) $("#shared").dataset.chosen = "yes";
  if (!funds.length) $("#funds").textContent = "None can be used. Ether must be wrapped first.";
  $("#more-funds").hidden = !$("#more-funds label");
  for (const name of ["total", "days"]) field(name).value = choices[name];
  $("#choices").addEventListener("input", onChange);
  $("#assumes").hidden = !loans.some((loan) => loan.chart);
  $("#choices").hidden = false;
}

export const readChoices = () => ({
  funds: $("#shared").dataset.chosen ? ticked($("#shared")) : null,
  total: field("total").value,
  days: field("days").value,
  loans: Object.fromEntries(
    cards().map((card) => [
      card.dataset.venue,
      {
        guarded: field("guarded", card).checked,
        daily_limit: field("daily_limit", card).value,
        sell: ticked($(".sales", card)),
        stop_loss: field("stops", card).checked ? field("stop_loss", card).value : null,
      },
    ]),
  ),
});

/** Update the bars in place, so that they move to their new lengths. */
function showChart(figure, chart) {
  figure.hidden = !chart;
  if (!chart) return;
  figure.classList.toggle("rises", chart.rises);
  $("figcaption", figure).textContent = chart.today;
  const list = $("ul", figure);
  for (const item of [...list.children])
    if (!chart.marks.some(({ kind }) => kind === item.dataset.kind)) item.remove();
  chart.marks.forEach((mark, at) => {
    const item =
      $(`[data-kind=${mark.kind}]`, list) ??
      list.insertBefore(copy("#t-mark"), list.children[at] ?? null);
    item.dataset.kind = mark.kind;
    item.classList.toggle("endless", !mark.move);
    item.style.setProperty("--share", mark.share);
    $("b", item).textContent = mark.price;
    $(".move", item).textContent = mark.move;
    $(".label", item).textContent = mark.label;
  });
}

export function showForm({ loans, funds, total }) {
  cards().forEach((card, index) => {
    const loan = loans[index];
    showChart($(".chart", card), loan.chart);
    $(".outcome", card).textContent = loan.outcome;
    $(".outcome", card).dataset.state = loan.state;
    field("daily_limit", card).placeholder = loan.daily_limit;
    for (const slider of card.querySelectorAll("[type=range]")) {
      const input = $(".amount input", slider.parentNode);
      slider.value = (input.value || input.placeholder).replaceAll(",", "");
    }
  });
  for (const box of $("#shared").querySelectorAll("[type=checkbox]")) {
    const { used, note } = funds.find(({ id }) => id === box.value);
    if (!$("#shared").dataset.chosen) box.checked = used;
    $("small", box.parentNode).textContent = note;
  }
  field("total").placeholder = total;
}

export function showWarnings(warnings) {
  $("#warnings").replaceChildren(
    ...warnings.map((text) => {
      const item = html("li", {}, text);
      Object.assign(item.dataset, { as: "state", state: "soon" });
      return item;
    }),
  );
}
