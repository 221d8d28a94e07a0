// The peers around this keeper: members on the inner circle, the others on the outer one.
// Each moving dot stands for messages that arrived from a peer since the previous event.

import { $, count, html, keep, redraw, set, svg, write } from "../common.js";
import { colour, initials, reducedMotion, shortName } from "./draw.js";

const INNER_ORBIT = 94;
const OUTER_ORBIT = 128;
const ONLY_ORBIT = 106;
const SELF_RADIUS = 24;
const FOLLOWER_RADIUS = 7;
const MAX_DOTS = 48; // in one event, so that a large committee does not slow the browser
const MAX_LABELLED = 12; // more labels would overlap; every peer has a tooltip
const RATE_MS = 5_000; // the rates in the legend are averages over this time
const TOPICS = ["consensus", "bids", "certificates", "seals", "messages", "observations"];
const TOPIC_LABELS = { messages: "bridge messages", observations: "reports" };
const PRESENCE_LABELS = {
  self: "this node",
  silent: "silent",
  "not voting": "not voting",
  indirect: "no link",
  unknown: "no link",
};

const panel = $("#peers");
/** @type {{ now: number, counts: Map<string, Record<string, number>> } | null} */
let previous = null; // the time of the previous event, and each peer's counts in it
/** @type {{ from: number, to: number, topics: Record<string, number> }[]} */
let arrivals = []; // the messages between two events

export const isTroubled = (peer) =>
  ["silent", "not voting"].includes(peer.presence) || peer.late || peer.standing !== "good";
const isLinked = (peer) => ["linked", "not voting"].includes(peer.presence);

function label(peer) {
  if (peer.standing !== "good") return peer.standing === "refused" ? "banned" : peer.standing;
  if (peer.late && ["linked", "self"].includes(peer.presence))
    return peer.presence === "self" ? "this node · late" : "late";
  return (
    PRESENCE_LABELS[peer.presence] ??
    (peer.round_trip_ms === null ? "" : `${count(peer.round_trip_ms)} ms`)
  );
}

/** Draw the orbits, and return each peer with its position and radius. */
function place(peers) {
  const others = peers.filter((peer) => peer.presence !== "self");
  const seated = others.filter((peer) => peer.seat !== null);
  const unseated = others.filter((peer) => peer.seat === null);
  const orbit = unseated.length ? INNER_ORBIT : ONLY_ORBIT;
  set($(".seats", panel), { r: orbit });
  set($(".others", panel), { r: unseated.length ? OUTER_ORBIT : 0 });
  const ring = (group, distance, largest, turn) =>
    group.map((peer, at) => {
      const angle = 2 * Math.PI * (at / group.length + turn) - Math.PI / 2;
      const r = Math.min(
        peer.address ? largest : FOLLOWER_RADIUS,
        (0.8 * Math.PI * distance) / group.length,
      );
      return { ...peer, r, x: distance * Math.cos(angle), y: distance * Math.sin(angle) };
    });
  return [
    ...ring(seated, orbit, 19, seated.length % 2 ? 0 : 0.5 / seated.length),
    ...ring(
      unseated,
      OUTER_ORBIT,
      15,
      seated.length % 2 ? 0.5 / seated.length : 1 / (seated.length || 1),
    ),
    ...peers
      .filter((peer) => peer.presence === "self")
      .map((peer) => ({ ...peer, r: SELF_RADIUS, x: 0, y: 0 })),
  ];
}

function drawNode(node, peer, labelled) {
  const name = peer.address ? shortName(peer.address) : "follower";
  const role =
    peer.seat !== null
      ? `Member ${peer.seat}`
      : peer.address
        ? "Keeper without a seat"
        : "Follower";
  set(node, {
    "data-presence": peer.presence,
    "data-troubled": isTroubled(peer),
    "data-address": peer.address ?? "",
    "--c": colour(peer.address),
  });
  node.style.transform = `translate(${peer.x}px, ${peer.y}px)`;
  redraw($(".face", node), [peer.r, peer.address, role], () => [
    svg("title", {}, `${role}\n${peer.address ?? "no bond"}\n${peer.peer}`),
    svg("circle", { class: "pulse", r: peer.r }),
    svg("circle", { class: "halo", r: peer.r * 1.28 }),
    svg("circle", { class: "disc", r: peer.r }),
    peer.address &&
      peer.r > 8 &&
      svg("text", { class: "initials", "font-size": peer.r * 0.76 }, initials(peer.address)),
  ]);
  const y = peer.y < -1 ? -peer.r * 1.28 - 7 : peer.r * 1.28 + 14;
  const text =
    peer.presence === "self" ? label(peer) : `${name} · ${label(peer)}`.replace(/ · $/, "");
  write(set($(".label", node), { y }), labelled || peer.presence === "self" ? text : "");
}

/** Move one dot from a peer's edge to this keeper's, along a slight curve. */
function sendDot(peer, topic, delay) {
  const isVote = topic === "consensus";
  const distance = Math.hypot(peer.x, peer.y);
  const dot = svg("circle", {
    r: isVote ? 2.2 : 3.8,
    opacity: 0,
    "--c": isVote ? colour(peer.address) : `var(--${topic})`,
  });
  const from = 1 - peer.r / distance;
  const to = SELF_RADIUS / distance;
  const bend = (Math.random() - 0.5) * 0.8;
  const frames = Array.from({ length: 9 }, (_, step) => {
    const done = step / 8;
    const along = from + (to - from) * done;
    const aside = bend * done * (1 - done);
    return {
      transform: `translate(${peer.x * along - peer.y * aside}px, ${peer.y * along + peer.x * aside}px)`,
      opacity: 1,
    };
  });
  $(".messages", panel).append(dot);
  dot.animate(frames, { duration: 1300, delay }).onfinish = () => dot.remove();
}

function showMessages(peers, now) {
  /** @type {Record<string, number>} */
  const topics = {};
  const dots = [];
  for (const peer of peers) {
    for (const topic of TOPICS) {
      const before = previous?.counts.get(peer.peer) ?? peer.messages;
      const arrived = Math.max(0, (peer.messages[topic] ?? 0) - (before[topic] ?? 0));
      topics[topic] = (topics[topic] ?? 0) + arrived;
      if (isLinked(peer))
        dots.push(...Array(Math.floor(1.8 * Math.sqrt(arrived))).fill([peer, topic]));
    }
  }
  if (previous)
    arrivals = [
      ...arrivals.filter((one) => one.to > now - RATE_MS),
      { from: previous.now, to: now, topics },
    ];
  previous = { now, counts: new Map(peers.map((peer) => [peer.peer, peer.messages])) };
  for (const [peer, topic] of reducedMotion.matches ? [] : dots) {
    if (Math.random() * dots.length < MAX_DOTS) sendDot(peer, topic, 1000 * Math.random());
  }
  const seconds = arrivals.length ? (now - arrivals[0].from) / 1000 : 0;
  const heard = TOPICS.filter((topic) => peers.some((peer) => peer.messages[topic]));
  keep(
    $(".legend", panel),
    heard,
    String,
    (topic) =>
      html(
        "li",
        { "--c": `var(--${topic})` },
        html("i", "vote"),
        TOPIC_LABELS[topic] ?? topic,
        html("b"),
      ),
    (node, topic) => {
      const rate = arrivals.reduce((sum, one) => sum + one.topics[topic], 0) / seconds;
      write($("b", node), seconds > 0 ? `${rate < 10 ? rate.toFixed(1) : count(rate)}/s` : "");
    },
  );
}

/** Forget the counts, because the next event may come from a restarted keeper or after a pause. */
export function resetPeers() {
  previous = null;
  arrivals = [];
}

export function showPeers(node) {
  const peers = place(node.peers);
  write($(".note", panel), node.epoch === null ? "" : `epoch ${count(node.epoch)}`);
  keep(
    $(".links", panel),
    peers.filter((peer) => peer.presence !== "self"),
    (peer) => peer.peer,
    () => svg("line"),
    (line, peer) =>
      set(line, {
        x2: peer.x,
        y2: peer.y,
        "data-linked": isLinked(peer),
        "data-troubled": isTroubled(peer),
        "--c": colour(peer.address),
      }),
  );
  keep(
    $(".nodes", panel),
    peers,
    (peer) => peer.peer,
    () => svg("g", "node", svg("g", "face"), svg("text", "label")),
    (group, peer) => drawNode(group, peer, peers.length <= MAX_LABELLED),
  );
  showMessages(peers, node.now_ms);
}

/** Let a ring spread from the leader of a view that has become final. */
export function pulse(address, delay) {
  const node = [...$(".nodes", panel).children].find((one) => one.dataset.address === address);
  if (node && !reducedMotion.matches) {
    $(".pulse", node).animate(
      { transform: ["scale(1)", "scale(2)"], opacity: [0.45, 0] },
      { duration: 900, delay, easing: "ease-out" },
    );
  }
}
