// Talks to the browser's wallet: EIP-1193, with EIP-6963 to find it and EIP-5792 for batches.
import { $, html } from "../common.js";

export const USER_REJECTED = 4001,
  ALREADY_ASKING = -32002;
const UNKNOWN_CHAIN = 4902;
/** With these errors, a wallet has certainly sent nothing: it lacks the method, its version or the
 * chain, the batch is too large, or the user declined the upgrade to a smart account. */
const NO_BATCH = [4200, -32004, -32601, -32602, 5700, 5710, 5740, 5750, 5760];

const wallets = [];
/** The chains on which a batch has failed. Their transactions are then sent one by one. */
export const unbatched = new Set();

// Every installed wallet announces itself, although only one can be `window.ethereum`.
window.addEventListener("eip6963:announceProvider", ({ detail }) => {
  if (wallets.includes(detail.provider)) return;
  wallets.push(detail.provider);
  $("#wallets").append(html("option", {}, detail.info.name));
  $("#wallets").hidden = wallets.length < 2;
});
window.dispatchEvent(new Event("eip6963:requestProvider"));

export async function call(method, ...params) {
  const wallet = wallets[$("#wallets").selectedIndex] ?? window.ethereum;
  if (!wallet)
    throw new Error("This browser has no wallet. Open the page in the browser that has one.");
  return wallet.request({ method, params });
}

async function selectChain({ chain, chain_name, chain_offer: offer }) {
  const selected = async () => Number(await call("eth_chainId")) === Number(chain);
  const select = () => call("wallet_switchEthereumChain", { chainId: chain });
  if (await selected()) return;
  await select().catch(async (error) => {
    if (error.code !== UNKNOWN_CHAIN) throw error;
    const byHand = new Error(`Add ${chain_name} to your wallet, and continue.`);
    if (!offer) throw byHand;
    await call("wallet_addEthereumChain", offer).catch(() => {
      throw byHand;
    });
    if (!(await selected())) await select(); // a wallet need not select the chain that it adds
  });
  if (!(await selected())) throw new Error(`Select ${chain_name} in your wallet, and continue.`);
}

/** Select a request's chain. Return the account that answers it, and whether that is the owner. */
export async function connect(request, owner) {
  await call("eth_requestAccounts");
  if (request.chain) await selectChain(request);
  const accounts = await call("eth_accounts"); // they can differ between chains
  const own = accounts.find((account) => account.toLowerCase() === owner.toLowerCase());
  const from = own ?? (request.any_account ? accounts[0] : null);
  if (!from) throw new Error(`Select the account ${owner} in your wallet, and continue.`);
  return { from, isOwner: Boolean(own) };
}

/** Return the signature or the transaction hash for one request. */
export const send = (from, request) =>
  request.typed_data
    ? call("eth_signTypedData_v4", from, JSON.stringify(request.typed_data))
    : call("eth_sendTransaction", { from, chainId: request.chain, ...request.transaction });

/** Send one chain's transactions together. Return the batch's id, or null if nothing was sent. */
export async function sendBatch(from, requests) {
  const chainId = requests[0].chain;
  if (unbatched.has(chainId)) return null;
  const capabilities = Object.entries(
    (await call("wallet_getCapabilities", from, [chainId]).catch(() => null)) ?? {},
  );
  const on = (chain) => capabilities.find(([key]) => Number(key) === chain)?.[1]?.atomic;
  const atomic = on(Number(chainId)) ?? on(0); // 0x0 stands for all chains
  if (!atomic) return null;
  try {
    // The command checks the effect of each call, so the batch need not be atomic.
    const calls = requests.map((request) => request.transaction);
    return (
      await call("wallet_sendCalls", {
        version: "2.0.0",
        from,
        chainId,
        atomicRequired: false,
        calls,
      })
    ).id;
  } catch (error) {
    // A rejection can also mean that the user declines the upgrade, or cannot pay for one call.
    if (error.code !== ALREADY_ASKING) unbatched.add(chainId);
    if (NO_BATCH.includes(error.code)) return null;
    throw error;
  }
}

/** Return whether a batch failed, and its last transaction; null while its outcome is not known. */
export async function batchOutcome(id) {
  const { status, receipts } = (await call("wallet_getCallsStatus", id).catch(() => null)) ?? {};
  return status >= 200 ? { failed: status >= 400, hash: receipts?.at(-1)?.transactionHash } : null;
}
