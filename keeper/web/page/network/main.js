// The live page of the network. It receives the changed sections once a second, and draws them.
// It is live only while events arrive and its keeper is ready. A hidden tab receives nothing.

import { $, clock, count, html, redraw, showAlerts, vouch, write } from "../common.js";
import { showAuctions } from "./auctions.js";
import { colour, duration } from "./draw.js";
import { refreshSearch } from "./explorer.js";
import { isTroubled, resetPeers, showPeers } from "./peers.js";
import { showRanking } from "./ranking.js";
import { resetViews, showViews, viewFigures } from "./views.js";

const RETRY_MS = 2_000;

const link = {
  source: /** @type {EventSource | null} */ (null),
  attemptAt: 0,
  eventAt: 0,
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

function showSummary({ node, ranking, verdict }) {
  const { view, final, sealed } = viewFigures();
  const members = node.peers.filter((peer) => peer.seat !== null);
  const voting = members.filter((peer) => !isTroubled(peer)).length;
  const halted = !verdict.ready;
  showFigure("#view", view === null ? null : count(view));
  showFigure("#voting", members.length ? count(voting) : null, `of ${members.length}`);
  $("#voting").dataset.level =
    voting === members.length ? "all" : voting >= node.quorum ? "quorum" : "few";
  $("#voting").title = node.quorum === null ? "" : `A view needs ${node.quorum} votes.`;
  showFigure("#final", ...(final === null || halted ? [null] : duration(final)));
  showFigure("#sealed", ...(sealed === null || halted ? [null] : duration(sealed)));
  showFigure("#awarded", count(ranking.keepers.reduce((sum, score) => sum + score.wins, 0)));
  showAlerts($(".alerts"), verdict.alerts);
  if (verdict.ready) showState("live", "Live");
  else showState(verdict.state === "unknown" ? "waiting" : "halted", "Not ready");
  vouch(verdict.ready, showStale);
}

function onEvent(event) {
  const changed = JSON.parse(event.data);
  link.eventAt = Date.now();
  sections = { ...sections, ...changed };
  for (const peer of sections.node.peers) colour(peer.address); // in the order of the seats
  showPeers(sections.node);
  showViews(sections.node, changed.views ?? []);
  if (changed.auctions) showAuctions(changed.auctions);
  showRanking(sections.ranking, sections.node);
  showSummary(sections);
  refreshSearch();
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
  if (document.hidden || document.body.dataset.state !== "stale") return;
  const isPending = link.source?.readyState === EventSource.OPEN; // a busy keeper gets more time
  if (Date.now() - link.attemptAt > (isPending ? 5 : 1) * RETRY_MS) connect();
}

function onVisibilityChange() {
  vouch(false, showStale);
  if (document.hidden) {
    link.source?.close();
    if (link.eventAt) showStale();
  } else connect();
}

document.addEventListener("visibilitychange", onVisibilityChange);
onVisibilityChange();
setInterval(checkStream, 500);
