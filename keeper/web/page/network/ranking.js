// The keepers by net result, with their policies, bonds, wins and penalties, and a plot of the
// results.

import { $, clock, count, html, keep, minute, redraw, set, svg, write } from "../common.js";
import { avatar, colour, dollars, duration, explore, shortName, slide, tokens } from "./draw.js";
import { isTroubled } from "./peers.js";

const ROWS = 8; // this keeper is listed also if it ranks lower
const LISTED_LOCKS = 8; // in a tooltip
const DAY_MS = 86_400_000;

const panel = $("#ranking");
const body = $("tbody", panel);
const plot = $("figure", panel);
const date = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" }).format;

/** Return a bond's free part, and when its next lock ends. */
function bondText({ free_uusd: free, total_uusd: total, locks }, nowMs) {
  const text = `${dollars(free)} free`;
  if (!locks.length || dollars(free) === dollars(total)) return text;
  const leftMs = locks[0].until_ms - nowMs;
  return `${text}, more ${leftMs < 1000 ? "soon" : `in ${duration(leftMs).join(" ")}`}`;
}

function bondLine(bond, nowMs) {
  const locks = bond.locks
    .slice(0, LISTED_LOCKS)
    .map((lock) => `${dollars(lock.uusd)} locked until about ${clock(lock.until_ms)}`);
  const title = [
    `${dollars(bond.free_uusd)} of a bond of ${dollars(bond.total_uusd)} can secure new bids`,
    ...locks,
  ].join("\n");
  return html(
    "small",
    { class: "bond", title, "--free": bond.free_uusd / (bond.total_uusd || 1) },
    bondText(bond, nowMs),
  );
}

function cells(score, place, node, token) {
  const isSelf = score.keeper === node.address;
  const bond = `Taken from the bond: ${tokens(score.slashed_wei)} ${token}. Left: ${tokens(score.bond_wei)} ${token}.`;
  return [
    html(
      "th",
      { scope: "row" },
      html(
        "span",
        "who",
        html("small", "place", count(place)),
        avatar(score.keeper),
        html(
          "span",
          "lines",
          html(
            "b",
            {},
            explore(score.keeper, shortName(score.keeper)),
            isSelf && html("em", {}, "this node"),
          ),
          score.policy && html("small", { class: "policy", title: score.policy }, score.policy),
          score.bond && bondLine(score.bond, node.now_ms),
        ),
      ),
    ),
    html(
      "td",
      {},
      html(
        "span",
        "lines",
        html("span", "wins", count(score.wins)),
        score.direct_fills &&
          html(
            "small",
            { class: "direct", title: "Paid deliveries without an auction, such as early fills" },
            `+${count(score.direct_fills)} filled`,
          ),
      ),
    ),
    html(
      "td",
      {},
      html(
        "span",
        "lines",
        html(
          "b",
          { class: "net", title: `${dollars(score.earned_uusd)} before gas and penalties` },
          dollars(score.net_uusd),
        ),
        score.unranked_uusd &&
          html(
            "small",
            { class: "unranked", title: "The ranking counts a payment once it is final" },
            `${dollars(score.unranked_uusd)} not yet ranked`,
          ),
        score.lost_races &&
          html(
            "small",
            { class: "races", title: "Early orders that a rival delivered first" },
            `${count(score.lost_races)} ${score.lost_races === 1 ? "race" : "races"} lost`,
          ),
        score.slashed_wei &&
          html(
            "small",
            { class: "slashed", title: bond },
            `${dollars(score.slashed_uusd)} slashed`,
          ),
      ),
    ),
  ];
}

/** Draw each keeper's samples up to its present result, in a box of 100 by 100. */
function showPlot(scores, sampled, node) {
  const times = [...sampled, Math.max(node.now_ms, ...sampled)];
  const span = times.at(-1) - times[0];
  const curves = scores.map((score) => [...score.curve_uusd, score.net_uusd]);
  const high = Math.max(0, ...curves.flat());
  const low = Math.min(0, ...curves.flat());
  plot.hidden = !span || high === low;
  if (plot.hidden) return;
  const x = (index) => ((100 * (times[index] - times[0])) / span).toFixed(2);
  const y = (uusd) => ((100 * (high - uusd)) / (high - low)).toFixed(2);
  $("svg", plot).replaceChildren(
    svg("path", { class: "zero", d: `M0 ${y(0)}H100` }),
    ...scores
      .map((score, place) =>
        svg("polyline", {
          points: curves[place].map((uusd, index) => `${x(index)},${y(uusd)}`).join(" "),
          "--c": colour(score.keeper),
          "data-self": score.keeper === node.address,
        }),
      )
      .reverse(),
  );
  write($(".high", plot), dollars(high));
  write($(".low", plot), dollars(low));
  write($(".from", plot), (span < DAY_MS ? minute : date)(times[0]));
}

export function showRanking(ranking, node) {
  const troubled = new Set(node.peers.filter(isTroubled).map((peer) => peer.address));
  const listed = ranking.keepers.filter(
    (score, index) => index < ROWS || score.keeper === node.address,
  );
  const gaps = ranking.missed_views ? `, except ${count(ranking.missed_views)} views` : "";
  write(
    $(".note", panel),
    ranking.since_view === null ? "" : `seen here since view ${count(ranking.since_view)}${gaps}`,
  );
  showPlot(listed, ranking.curve_ms, node);
  slide(body, () =>
    keep(
      body,
      listed,
      (score) => score.keeper,
      () => html("tr"),
      (row, score) => {
        const place = ranking.keepers.indexOf(score) + 1;
        set(row, { "--c": colour(score.keeper), "data-troubled": troubled.has(score.keeper) });
        redraw(row, [score, place, score.bond && bondText(score.bond, node.now_ms)], () =>
          cells(score, place, node, ranking.bond_token || "native tokens"),
        );
      },
    ),
  );
}
