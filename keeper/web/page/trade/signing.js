// Passes the command's transactions to the browser's wallet, one at a time. A wallet's prompt
// outlives a reload and a restart, and wallets ignore a page's nonce. So the browser notes each
// unanswered transaction and does not ask for it again. The command finds it on the chain.
import * as wallet from "../wallet/provider.js";
import { command } from "./session.js";

/** @type {{ intent: string } | null} */
let asking = null;
const promptKey = (intent) => `flowkeeper-prompt-${intent}`;

/** Stop an intent whose prompt is gone, so that resuming it reads the chain and asks again. */
export function forgetPrompt(id) {
  localStorage.removeItem(promptKey(id));
  return command("stop", { id, text: "your wallet shows no request; resume to ask it again" });
}

/**
 * Ask for the oldest request. After any failure its intent stops, and resuming it reads the chain
 * first.
 */
export async function signNext({ requests: [request], intents, owner }) {
  const isWaiting = intents.some(({ id, state }) => id === asking?.intent && state === "running");
  // A wallet may never answer, so stopping the intent also ends the wait.
  if (!isWaiting) asking = null;
  if (!request || asking) return;
  asking = request;
  const key = promptKey(request.intent);
  const prompt = JSON.stringify([request.chain, request.transaction]);
  const forget = () => localStorage.getItem(key) === prompt && localStorage.removeItem(key);
  try {
    if (!(await command("take", { id: request.id }))) return; // another tab asks
    if (localStorage.getItem(key) === prompt) return;
    const { from } = await wallet.connect(request, owner);
    if (asking !== request) return;
    localStorage.setItem(key, prompt);
    await command("answer", { id: request.id, text: await wallet.send(from, request) });
    if (asking === request) forget();
  } catch (error) {
    if (error.code === wallet.USER_REJECTED) forget();
    const cause =
      error.code === wallet.USER_REJECTED
        ? "you rejected the request in your wallet"
        : error.message || "the wallet did not answer";
    if (asking === request)
      await command("stop", { id: request.intent, text: String(cause).slice(0, 300) }).catch(
        () => {},
      );
  } finally {
    if (asking === request) asking = null;
  }
}
