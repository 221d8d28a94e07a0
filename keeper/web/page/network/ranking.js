// The keepers by net result, with their policies, wins and penalties, and a plot of the results.

import { $, avatar, colour, count, dollars, html, keep, redraw, set, shortName, slide, svg, tokens, write } from "./draw.js";
import { isTroubled } from "./peers.js";

const ROWS = 8; // this keeper is listed also if it ranks lower
const DAY_MS = 86_400_000;

const panel = $("#ranking"), body = $("tbody", panel), plot = $("figure", panel);
const time = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" }), date = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

function cells(score, place, isSelf, token) {
  const bond = `Taken from the bond: ${tokens(score.slashed_wei)} ${token}. Left: ${tokens(score.bond_wei)} ${token}.`;
  return [
    html("th", { scope: "row" }, html("span", "who",
      html("small", "place", count(place)), avatar(score.keeper),
      html("span", "lines",
        html("b", {}, shortName(score.keeper), isSelf && html("em", {}, "this node")),
        score.policy && html("small", { class: "policy", title: score.policy }, score.policy)))),
    html("td", "wins", count(score.wins)),
    html("td", {}, html("span", "lines",
      html("b", { class: "net", title: `${dollars(score.earned_uusd)} before gas and penalties` }, dollars(score.net_uusd)),
      score.slashed_wei && html("small", { class: "slashed", title: bond }, `${dollars(score.slashed_uusd)} slashed`))),
  ];
}

/** Draw each keeper's samples up to its present result, in a box of 100 by 100. */
function showPlot(scores, sampled, node) {
  const times = [...sampled, Math.max(node.now_ms, ...sampled)], span = times.at(-1) - times[0];
  const curves = scores.map((score) => [...score.curve_uusd, score.net_uusd]);
  const high = Math.max(0, ...curves.flat()), low = Math.min(0, ...curves.flat());
  plot.hidden = !span || high === low;
  if (plot.hidden) return;
  const x = (index) => (100 * (times[index] - times[0]) / span).toFixed(2), y = (uusd) => (100 * (high - uusd) / (high - low)).toFixed(2);
  $("svg", plot).replaceChildren(
    svg("path", { class: "zero", d: `M0 ${y(0)}H100` }),
    ...scores.map((score, place) => svg("polyline", {
      points: curves[place].map((uusd, index) => `${x(index)},${y(uusd)}`).join(" "),
      "--c": colour(score.keeper), "data-self": score.keeper === node.address,
    })).reverse());
  write($(".high", plot), dollars(high));
  write($(".low", plot), dollars(low));
  write($(".from", plot), (span < DAY_MS ? time : date).format(times[0]));
}

export function showRanking(ranking, node) {
  const troubled = new Set(node.peers.filter(isTroubled).map((peer) => peer.address));
  const listed = ranking.keepers.filter((score, index) => index < ROWS || score.keeper === node.address);
  write($(".note", panel), ranking.since_view === null ? "" : `seen here since view ${count(ranking.since_view)}`);
  showPlot(listed, ranking.curve_ms, node);
  slide(body, () => keep(body, listed, (score) => score.keeper, () => html("tr"), (row, score) => {
    const place = ranking.keepers.indexOf(score) + 1;
    set(row, { "--c": colour(score.keeper), "data-troubled": troubled.has(score.keeper) });
    redraw(row, [score, place], () => cells(score, place, score.keeper === node.address, ranking.bond_token || "native tokens"));
  }));
}
