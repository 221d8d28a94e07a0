// Passes the command's transactions to the browser's wallet, one at a time.
import * as wallet from "../wallet/provider.js";
import { command } from "./session.js";

let asking = null;

/** Ask for the oldest request. After any failure its intent stops, and resuming it reads the chain first. */
export async function signNext({ requests: [request], intents, owner }) {
  const isWaiting = intents.some(({ id, state }) => id === asking?.intent && state === "running");
  if (!isWaiting) asking = null; // a wallet may never answer, so stopping the intent also ends the wait
  if (!request || asking) return;
  asking = request;
  try {
    if (!await command("take", { id: request.id })) return; // another tab asks
    const { from } = await wallet.connect(request, owner);
    if (asking !== request) return;
    await command("answer", { id: request.id, text: await wallet.send(from, request) });
  } catch (error) {
    const cause = error.code === wallet.USER_REJECTED ? "you rejected the request in your wallet" : error.message || "the wallet did not answer";
    if (asking === request) await command("stop", { id: request.intent, text: String(cause).slice(0, 300) }).catch(() => {});
  } finally {
    if (asking === request) asking = null;
  }
}
