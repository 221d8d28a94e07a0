// Draws a feed's rounds, the account's fills, and the prices at which something happens to it.
import { $, percent, redraw, svg, write } from "../common.js";
import { TRIGGERS, timeOfDay, date, price, span, watcher } from "./format.js";

// These lengths are in pixels.
const AXIS = 78;
const TOP = 12;
const BOTTOM = 24;
const TAG = 20;
const canvas = $("#chart svg");
/** @type {(left: number) => SVGElement[]} */
let hover = () => [];

/** Return the horizontal lines, each as its class, name and price. */
function linesOf({ sections }, { chain, market }) {
  const position = sections.account.value?.positions.find(
    (held) => held.chain === chain && held.market === market,
  );
  return [
    ["entry", "Entry", position?.entry_price_e8],
    ["liquidation", "Liquidation", position?.liquidation_price_e8],
    ...(position?.triggers ?? []).map((trigger) => [
      trigger.kind,
      `${TRIGGERS[trigger.kind]} · ${watcher(trigger)}`,
      trigger.price_e8,
    ]),
  ].filter(([, , value]) => value);
}

/** Return about five round values between two others. */
function ticks(low, high) {
  const rough = (high - low) / 8;
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10);
  const values = [];
  for (let value = Math.ceil(low / step) * step; value < high; value += step) values.push(value);
  return values;
}

/** Give each line the height of its tag, so that no two tags overlap and all are visible. */
function placeTags(lines, y, floor) {
  const tags = lines
    .map(([kind, name, value]) => ({ kind, name, value, top: y(value) }))
    .sort((a, b) => a.top - b.top);
  let limit = TOP;
  for (const tag of tags) {
    tag.top = Math.max(tag.top, limit);
    limit = tag.top + TAG;
  }
  limit = floor - TAG / 2;
  for (const tag of [...tags].reverse()) {
    tag.top = Math.min(tag.top, limit);
    limit = tag.top - TAG;
  }
  return tags;
}

function drawLine({ kind, name, value, top }, y, right, floor) {
  const arrow = y(value) > floor ? " ↓" : y(value) < TOP ? " ↑" : "";
  const height = arrow ? top : y(value);
  return svg(
    "g",
    `line ${kind}`,
    svg("line", { x2: right, y1: height, y2: height }),
    name && svg("text", { class: "name", x: 8, y: top }, name, arrow),
    svg("rect", { x: right + 2, y: top - 9, width: AXIS - 2, height: 18, rx: 4 }),
    svg("text", { class: "value", x: right + 7, y: top }, price(value)),
  );
}

function draw(rounds, lines, fills, fitsAll, width, height) {
  const right = width - AXIS;
  const floor = height - BOTTOM;
  const [end, last] = rounds.at(-1);
  const start = Math.min(rounds[0][0], end - 1);
  const prices = rounds.map(([, value]) => value);
  const reach = Math.max(Math.max(...prices) - Math.min(...prices), last / 500);
  // A distant line would flatten the prices, so it is drawn at the edge with an arrow.
  const shown = [
    ...prices,
    ...lines
      .map(([, , value]) => value)
      .filter((value) => fitsAll || Math.abs(value - last) < 2 * reach),
  ];
  const margin = Math.max(Math.max(...shown) - Math.min(...shown), reach) * 0.14;
  const low = Math.min(...shown) - margin;
  const high = Math.max(...shown) + margin;
  const x = (time) => ((right - 12) * (time - start)) / (end - start);
  const y = (value) => TOP + ((floor - TOP) * (high - value)) / (high - low);
  const path = `M0 ${y(prices[0])}${rounds.map(([time, value]) => `L${x(time)} ${y(value)}`).join("")}`;
  const tags = placeTags([...lines, ["last", "", last]], y, floor);
  const columns = Math.max(2, Math.floor(right / 150));
  hover = (left) => {
    const [time, value] = rounds.findLast(([published]) => x(published) <= left) ?? rounds[0];
    const isLeft = x(time) < right / 2;
    return [
      svg("line", { x1: x(time), x2: x(time), y2: floor }),
      svg("circle", { cx: x(time), cy: y(value), r: 4 }),
      svg(
        "text",
        { x: x(time) + (isLeft ? 8 : -8), y: TOP, "text-anchor": isLeft ? "start" : "end" },
        `${price(value)} · ${date(time)}`,
      ),
    ];
  };
  return [
    svg(
      "linearGradient",
      { id: "fade", x2: 0, y2: 1 },
      svg("stop", { "stop-opacity": 0.3 }),
      svg("stop", { offset: 1, "stop-opacity": 0 }),
    ),
    ...ticks(Math.max(0, low), high).map((value) =>
      svg(
        "g",
        "grid",
        svg("line", { x2: right, y1: y(value), y2: y(value) }),
        tags.every(({ top }) => Math.abs(top - y(value)) > 15) &&
          svg("text", { x: right + 7, y: y(value) }, price(value)),
      ),
    ),
    ...Array.from(
      { length: columns },
      (_, column) => start + ((end - start) * (column + 0.5)) / columns,
    ).map((time) =>
      svg(
        "text",
        { x: x(time), y: height - 7, "text-anchor": "middle" },
        (end - start > 86_400 ? date : timeOfDay)(time),
      ),
    ),
    svg("path", { d: `${path}V${floor}H0Z`, fill: "url(#fade)" }),
    svg("path", { d: path, class: "prices" }),
    svg("circle", { cx: x(end), cy: y(last), r: 3.5 }),
    ...tags.map((tag) => drawLine(tag, y, right, floor)),
    ...fills
      .filter((fill) => fill.time >= start)
      .map((fill) =>
        svg(
          "g",
          {
            class: `fill ${fill.size > 0 ? "fine" : "act"}`,
            transform: `translate(${x(Math.min(end, fill.time))} ${y(fill.price_e8)})`,
          },
          svg("circle", { r: 9 }),
          svg("text", {}, fill.size > 0 ? "B" : "S"),
        ),
      ),
    svg("g", "hover"),
  ];
}

export function showChart(state, market) {
  const rounds = market?.rounds ?? [];
  const [start, first] = rounds[0] ?? [];
  const [end, last] = rounds.at(-1) ?? [];
  write($("#price"), price(last));
  write(
    $("#change"),
    end > start
      ? `${last > first ? "+" : ""}${percent(1e6 * (last / first - 1))} in ${span(end - start)}`
      : "",
  );
  $("#change").className = last > first ? "fine" : last < first ? "act" : "note";
  write(
    $("#published"),
    last ? `Oracle price of ${span(Math.max(0, Date.now() / 1000 - end))} ago` : "No price yet",
  );
  if (!last) return redraw(canvas, null, () => []);
  const fills = (state.sections.history.value?.entries ?? []).filter(
    (entry) =>
      entry.chain === market.chain &&
      entry.market === market.market &&
      entry.size &&
      entry.price_e8,
  );
  const inputs = [
    rounds,
    linesOf(state, market),
    fills,
    $("#fit").checked,
    canvas.clientWidth,
    canvas.clientHeight,
  ];
  redraw(canvas, inputs, () => draw(...inputs));
}

canvas.addEventListener("pointermove", (event) =>
  $(".hover")?.replaceChildren(...hover(event.clientX - canvas.getBoundingClientRect().left)),
);
canvas.addEventListener("pointerleave", () => $(".hover")?.replaceChildren());
