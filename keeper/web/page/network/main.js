// The live page of the network. It receives the changed sections once a second, and draws them.
// The page is live only while events arrive and views become final. A hidden tab receives nothing.

import { $, clock, count, html, redraw, write } from "../common.js";
import { showAuctions } from "./auctions.js";
import { colour, duration } from "./draw.js";
import { isTroubled, resetPeers, showPeers } from "./peers.js";
import { showRanking } from "./ranking.js";
import { resetViews, showViews, viewFigures } from "./views.js";

const SILENT_MS = 3_500; // three missed events
const RETRY_MS = 2_000;
const HALTED_MS = 5_000;
const HALTED_TICKS = 5; // the longer of these without a final view is a halt

const link = {
  source: /** @type {EventSource | null} */ (null),
  attemptAt: 0,
  eventAt: 0,
  expectedFrom: 0,
};
let sections;

function showState(state, text) {
  document.body.dataset.state = state;
  write($("#state"), text);
}

function showFigure(id, number, unit = "") {
  redraw($(id), [number, unit], () => [
    number ?? "–",
    number !== null && unit && html("small", {}, unit),
  ]);
}

function showSummary({ node, ranking }) {
  const { view, final, sealed } = viewFigures();
  const members = node.peers.filter((peer) => peer.seat !== null);
  const voting = members.filter((peer) => !isTroubled(peer)).length;
  const age = node.now_ms - node.final_ms;
  const halted = node.final_ms !== null && age > Math.max(HALTED_MS, HALTED_TICKS * node.tick_ms);
  showFigure("#view", view === null ? null : count(view));
  showFigure("#voting", members.length ? count(voting) : null, `of ${members.length}`);
  $("#voting").dataset.level =
    voting === members.length ? "all" : voting >= node.quorum ? "quorum" : "few";
  $("#voting").title = node.quorum === null ? "" : `A view needs ${node.quorum} votes.`;
  showFigure("#final", ...(final === null || halted ? [null] : duration(final)));
  showFigure("#sealed", ...(sealed === null || halted ? [null] : duration(sealed)));
  showFigure("#awarded", count(ranking.keepers.reduce((sum, score) => sum + score.wins, 0)));
  if (node.final_ms === null) showState("waiting", "Waiting for a final view");
  else if (halted) showState("halted", `No final view since ${clock(node.final_ms)}`);
  else showState("live", "Live");
}

function onEvent(event) {
  const changed = JSON.parse(event.data);
  link.eventAt = Date.now();
  link.expectedFrom = link.eventAt;
  sections = { ...sections, ...changed };
  for (const peer of sections.node.peers) colour(peer.address); // in the order of the seats
  showPeers(sections.node);
  showViews(sections.node, changed.views ?? []);
  if (changed.auctions) showAuctions(changed.auctions);
  showRanking(sections.ranking, sections.node);
  showSummary(sections);
}

function connect() {
  link.source?.close();
  link.attemptAt = Date.now();
  link.source = new EventSource("network/events");
  // A stream begins with every section.
  link.source.onopen = () => {
    resetPeers();
    resetViews();
  };
  link.source.onmessage = onEvent;
}

function showStale() {
  showState(
    "stale",
    link.eventAt ? `No update since ${clock(link.eventAt)}` : "This keeper does not answer",
  );
}

function checkStream() {
  if (document.hidden || Date.now() - link.expectedFrom < SILENT_MS) return;
  showStale();
  const isPending = link.source?.readyState === EventSource.OPEN; // a busy keeper gets more time
  if (Date.now() - link.attemptAt > (isPending ? 5 : 1) * RETRY_MS) connect();
}

function onVisibilityChange() {
  if (document.hidden) {
    link.source?.close();
    if (link.eventAt) showStale();
  } else {
    link.expectedFrom = Date.now();
    connect();
  }
}

document.addEventListener("visibilitychange", onVisibilityChange);
onVisibilityChange();
setInterval(checkStream, 500);
