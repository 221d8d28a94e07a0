// Lets the owner decide, and then passes the command's requests to the wallet and its answers back.
// The command keeps the choices and all progress, and checks every answer, so a reload loses
// nothing.
import { $, copy, html, showAlerts, vouch } from "../common.js";
import { buildForm, readChoices, showForm, showWarnings } from "./choices.js";
import { command, pause, say } from "./command.js";
import * as wallet from "./provider.js";

const STATES = {
  open: ["unknown", "Not done yet"],
  asked: ["soon", "Your wallet was asked. Ask again only if it has sent nothing."],
  pending: ["soon", "Waiting for the chain"],
  done: ["fine", "Done"],
};

let page;
let progress;
let busy = false;
let ended = false;

window.addEventListener("hashchange", () => location.reload());

function showPage(latest) {
  page = latest;
  document.title = page.title;
  $("h1").textContent = page.title;
  $("#intro").textContent = page.intro;
  $("#terms").hidden = !page.sections.length;
  $("#sections").replaceChildren(
    ...page.sections.map(([title, rows]) => {
      const list = html("dl");
      const section = html("section");
      for (const [name, value] of rows) list.append(html("dt", {}, name), html("dd", {}, value));
      section.append(html("h3", {}, title), list);
      return section;
    }),
  );
  showWarnings(page.warnings);
  if (page.form) showForm(page.form);
  $("#choices").disabled = page.stage !== "deciding";
}

// ---- deciding

const preview = { running: false, again: false };

/** Show the result of the current choices. The button works only while that result is on screen. */
async function onChange() {
  preview.again = true;
  $("#start").disabled = true;
  if (preview.running) return;
  preview.running = true;
  $("#choices").ariaBusy = true;
  let refusal;
  while (preview.again) {
    preview.again = false;
    refusal = await command("preview", readChoices()).then(showPage, (error) => error.message);
  }
  preview.running = false;
  $("#choices").ariaBusy = false;
  $("#choices").classList.toggle("stale", Boolean(refusal));
  say(refusal || page.obstacle);
  $("#start").disabled = Boolean(refusal || page.obstacle);
}

async function decide() {
  $("#choices").disabled = true;
  try {
    // Without a wallet, the choices stay open. A Safe can still download its transactions.
    if (!page.has_key && !page.queued) await wallet.call("eth_requestAccounts");
    showPage(await command("decide", readChoices()));
  } finally {
    $("#choices").disabled = page.stage !== "deciding";
  }
  await beginSigning();
}

// ---- signing

async function beginSigning() {
  while (page.stage === "preparing") {
    say("Reading your allowances and the fees.");
    await pause();
    showPage(await command("page.json"));
  }
  say(page.has_key ? "The command signs with the key file." : "");
  page.requests.forEach((request, index) => {
    const item = copy("#t-request");
    $(".text", item).textContent = request.text;
    $("button", item).addEventListener("click", () => ask([index]).catch(explain));
    $("#requests ol").append(item);
  });
  for (const [chain, batch] of Object.entries(page.batches)) {
    const link = html(
      "a",
      {},
      `Or download the transactions on ${chain} as one batch for Safe’s Transaction Builder`,
    );
    link.href = URL.createObjectURL(
      new Blob([JSON.stringify(batch)], { type: "application/json" }),
    );
    link.download = `flowkeeper-${batch.chainId}.json`;
    $("#batches").append(link);
  }
  await refresh();
  $("#final").hidden = ended || !page.form;
  $("#requests").hidden = !page.requests.length;
  if (page.form) $("#requests").scrollIntoView();
  follow().catch((error) => end(error.message));
}

let refreshing = Promise.resolve();

/**
 * Fetch and show the progress. The requests take turns, so an old state never replaces a newer one.
 * @param {object} [body]
 */
function refresh(path = "progress.json", body = undefined) {
  refreshing = refreshing
    .catch(() => {})
    .then(async () => {
      if (!ended) showProgress(await command(path, body));
    });
  return refreshing;
}

async function follow() {
  while (!ended) await pause().then(() => refresh());
}

const isAwaited = (state) => state === "asked" || state === "pending";

function showProgress(latest) {
  progress = latest;
  progress.forEach(({ state, error }, index) => {
    const item = $("#requests ol").children[index];
    const [icon, label] = STATES[state];
    item.dataset.state = error ? "act" : icon;
    $(".status", item).textContent = error || label;
    $("button", item).hidden = !isAwaited(state) || page.has_key;
  });
  if (progress.some(({ state }) => state !== "done")) return;
  end("Done. You can close this page. The terminal shows the result.");
  command("close", {}).catch(() => {}); // the command may end before it answers
}

function end(text) {
  if (!ended) say(text);
  ended = true;
  $("#start").disabled = true;
  $("#final").hidden = true;
}

/**
 * Return an open request, with the transactions that can share its batch. Only one that any account
 * may send passes another request, so a cancellation never precedes the new orders' signatures.
 */
function batchFrom(first) {
  if (!page.requests[first].transaction) return [first];
  let adjacent = true;
  return [...page.requests.keys()].slice(first).filter((index) => {
    const request = page.requests[index];
    const { state } = progress[index];
    if (state === "done") return false;
    const fits =
      state === "open" && request.transaction && request.chain === page.requests[first].chain;
    adjacent &&= fits;
    return adjacent || (fits && request.any_account);
  });
}

/** Ask for some requests as one batch, or else for the first of them. */
async function ask(indices) {
  const requests = indices.map((index) => page.requests[index]);
  const [request] = requests;
  say("Continue in your wallet.");
  const { from, isOwner } = await wallet.connect(request, page.account);
  /** The command notes the transactions first, so that a reloaded page does not ask again. */
  const asking = async (asked, send) => {
    const note = (is_asked) =>
      request.transaction && refresh("asking", { indices: asked, is_asked });
    await note(true);
    let answer = null;
    try {
      answer = await send();
      return answer;
    } finally {
      if (answer === null) await note(false);
    }
  };
  if (isOwner && requests.length > 1) {
    say(`Confirm in your wallet: ${requests.length} steps on ${request.chain_name}.`);
    const id = await asking(indices, () => wallet.sendBatch(from, requests));
    if (id !== null) return report("batch", { indices, id }, "The batch was sent. ");
  }
  say(`Confirm in your wallet: ${request.text}`);
  const answer = await asking([indices[0]], () => wallet.send(from, request));
  return report(
    "answer",
    { index: indices[0], answer },
    request.transaction ? `Sent as ${answer}. ` : "",
  );
}

function report(path, body, sent) {
  if (!ended) say("Waiting for the chain.");
  return refresh(path, body).catch((error) => {
    throw new Error(sent + error.message);
  });
}

/**
 * Tell the command how a batch ended. With its last transaction, the command checks each effect.
 */
async function settle(id, chain) {
  const outcome = await wallet.batchOutcome(id);
  const indices = [...progress.keys()].filter((index) => progress[index].batch === id);
  if (outcome?.hash)
    for (const index of indices) await refresh("answer", { index, answer: outcome.hash });
  if (!outcome?.failed) return;
  wallet.unbatched.add(chain);
  if (!outcome.hash) await refresh("batch", { indices, id: "" });
  throw new Error("The batch failed. Continue to send its remaining steps one by one.");
}

async function askAll() {
  const asked = new Set();
  for (const [index, { chain }] of page.requests.entries()) {
    if (progress[index].state === "open" && !asked.has(index)) await ask(batchFrom(index));
    for (const [other, { batch }] of progress.entries()) if (batch) asked.add(other);
    while (isAwaited(progress[index].state) && !ended) {
      if (progress[index].state === "asked") say("Waiting for your wallet’s earlier request.");
      if (progress[index].batch) await settle(progress[index].batch, chain);
      if (page.queued) break; // a Safe's other owners may confirm much later
      await pause();
    }
    if (ended) return;
    if (progress[index].state === "open") throw new Error(progress[index].error);
  }
  say(
    "Waiting for the wallet's other owners. You can stop the command and repeat it when they have confirmed.",
  );
}

function explain(error) {
  if (ended && progress?.every(({ state }) => state === "done")) return;
  const known = {
    [wallet.USER_REJECTED]:
      "You rejected the request, so nothing was signed or sent for it. Continue when you are ready.",
    [wallet.ALREADY_ASKING]:
      "Your wallet is already showing a request. Answer it there, and continue.",
  };
  say(known[error.code] ?? (error.message || "The wallet did not answer."));
}

function enableButton() {
  $("#start").disabled =
    ended || Boolean(page.obstacle) || (page.has_key && page.stage !== "deciding");
}

async function start() {
  if (busy) return;
  busy = true;
  $("#start").disabled = true;
  say("");
  try {
    if (page.stage === "deciding") await decide();
    if (!page.has_key && !ended) await askAll();
  } catch (error) {
    explain(error);
  }
  busy = false;
  enableButton();
}

/** Show the keeper's state for as long as the command serves this page. */
async function followKeeper() {
  while (!ended) {
    const { ready, alerts = [] } = await command("verdict.json").catch(() => ({ ready: false }));
    if (ended) return;
    vouch(Boolean(ready));
    showAlerts($(".alerts"), alerts);
    await pause().then(pause);
  }
}

async function main() {
  followKeeper();
  const first = await command("page.json");
  if (first.form) buildForm(first.form, onChange);
  else $("#terms").open = true;
  showPage(first);
  say(page.obstacle);
  if (page.has_key) $("#start").textContent = "Sign with the key file";
  if (page.stage !== "deciding") await beginSigning();
  $("#start").addEventListener("click", start);
  $("#start").hidden = false;
  enableButton();
}

main().catch((error) => end(error.message));
