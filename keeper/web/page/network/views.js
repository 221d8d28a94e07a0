// The timeline: one column for each view, one lane for each member, and the delays as bars.

import { $, count, html, keep, redraw, set, write } from "../common.js";
import { avatar, colour, duration, shortName } from "./draw.js";
import { isTroubled, pulse } from "./peers.js";

const MAX_VIEWS = 64; // as many as the keeper sends
const MEDIAN_VIEWS = 20;
const SCALE_VIEWS = 40;
const LANES_PX = 148; // the height that the lanes share, if each gets at least MIN_LANE_PX
const MIN_LANE_PX = 9;
const MAX_LANE_PX = 37;
const NAMED_LANE_PX = 18;
// After so many views the strip starts anew, since lengths in CSS are bounded.
const MAX_OFFSET = 10_000;
const SCALES_MS = [
  100, 200, 300, 500, 750, 1000, 1500, 2000, 3000, 5000, 10_000, 15_000, 30_000, 60_000,
];

const panel = $("#views");
const strip = $(".strip", panel);
const views = new Map();
/** @type {number | null} */
let origin = null; // the view at which the strip begins
/** @type {number | null} */
let newest = null;
/** @type {number | null} */
let chosen = null; // the view under the pointer

const ordered = () => [...views.values()].sort((a, b) => a.view - b.view);
const sorted = (rows, field) =>
  rows
    .map((row) => row[field])
    .filter((ms) => ms !== null)
    .sort((a, b) => a - b);

export function resetViews() {
  views.clear();
  origin = null;
  newest = null;
}

/** Return the newest final view, and the median delays of the latest views; null where unknown. */
export function viewFigures() {
  const rows = ordered().slice(-MEDIAN_VIEWS);
  const median = (values) => values[values.length >> 1] ?? null;
  return {
    view: newest,
    final: median(sorted(rows, "final_after_ms")),
    sealed: median(sorted(rows, "sealed_after_ms")),
  };
}

/** Describe the view under the pointer. A tooltip would not stay, because the columns move. */
function showChosen() {
  const row = views.get(chosen);
  const after = (ms) => duration(ms).join(" ");
  for (const column of strip.children)
    column.classList.toggle("chosen", Number(column.dataset.key) === chosen);
  write(
    $(".note", panel),
    !row
      ? ""
      : [
          count(row.view),
          row.outcome !== "final" &&
            (row.outcome === "unseen" ? "not seen by this keeper" : row.outcome),
          row.final_after_ms !== null && `final ${after(row.final_after_ms)}`,
          row.sealed_after_ms !== null && `sealed ${after(row.sealed_after_ms)}`,
          row.decisions && `${count(row.decisions)} decision${row.decisions > 1 ? "s" : ""}`,
        ]
          .filter(Boolean)
          .join(" · "),
  );
}

function choose({ target }) {
  chosen = Number(target.closest(".column")?.dataset.key);
  showChosen();
}

function mark(row, member) {
  if (row.leader === member) return row.outcome === "final" ? "leader" : "skip";
  return row.votes.includes(member) ? "vote" : row.reports.includes(member) ? "report" : "absent";
}

function drawColumn(column, row, members) {
  set(column, {
    "data-outcome": row.outcome,
    "--at": row.view - (origin ?? 0),
    "--final-ms": row.final_after_ms ?? 0,
    "--sealed-ms": row.sealed_after_ms ?? 0,
  });
  redraw(column, [row.outcome, row.votes, members], () => [
    html("span", "top", row.decisions > 0 && html("i", "decided")),
    ...members.map((member) =>
      html("span", { class: "cell", "--c": colour(member) }, html("i", mark(row, member))),
    ),
    html("span", "bars", html("i", "sealed"), html("i", "final")),
    html("span", "number", row.view % 10 ? "" : count(row.view)),
  ]);
}

/** Draw the lanes, and add the rows that are new or have changed. */
export function showViews(node, changed) {
  const seated = node.peers.filter((peer) => peer.seat !== null);
  const fresh = changed
    .filter((row) => newest !== null && row.view > newest && row.outcome === "final")
    .slice(-4);
  for (const [at, row] of fresh.entries()) pulse(row.leader, (1000 * at) / fresh.length);
  for (const row of changed) views.set(row.view, row);
  const last = Math.max(0, ...views.keys());
  newest = views.size ? last : null;
  for (const view of views.keys()) if (view <= last - MAX_VIEWS) views.delete(view);
  const restarts = origin === null || last - origin > MAX_OFFSET;
  if (restarts) origin = newest;

  const rows = ordered();
  const lane = Math.max(MIN_LANE_PX, Math.min(MAX_LANE_PX, Math.floor(LANES_PX / seated.length)));
  const delays = rows
    .slice(-SCALE_VIEWS)
    .map((row) => row.sealed_after_ms ?? row.final_after_ms ?? 0)
    .sort((a, b) => a - b);
  // A few slow views do not flatten the others.
  const high = delays[Math.floor(0.92 * delays.length)] ?? 0;
  const scale = SCALES_MS.find((ms) => ms >= high) ?? Math.max(...SCALES_MS);
  set(panel, {
    "--lane": `${lane}px`,
    "--scale-ms": scale,
    "data-named": lane >= NAMED_LANE_PX,
    "data-empty": !rows.length,
  });
  write($(".scale", panel), duration(scale).join(" "));
  keep(
    $(".lanes", panel),
    seated,
    (peer) => peer.address,
    (peer) => html("li", {}, avatar(peer.address), html("span", {}, shortName(peer.address))),
    (item, peer) => set(item, { "data-troubled": isTroubled(peer) }),
  );
  const members = seated.map((peer) => peer.address);
  keep(
    strip,
    rows,
    (row) => row.view,
    () => html("div", "column"),
    (column, row) => drawColumn(column, row, members),
  );
  set(strip, { "data-jumps": restarts, "--newest": last - (origin ?? 0) });
  showChosen();
}

for (const event of ["pointermove", "pointerdown"]) panel.addEventListener(event, choose);
