// Asks the browser wallet to send one transaction, and passes its hash to the local command.
"use strict";

const show = (text) => { document.getElementById("say").textContent = text; };
const ask = (method, ...params) => window.ethereum.request({ method, params });

async function send({ transaction }, button) {
  if (!window.ethereum) {
    show("This browser has no wallet. Open the page in the browser that has one.");
    return;
  }
  let hash;
  button.disabled = true;
  try {
    const accounts = await ask("eth_requestAccounts");
    if (!accounts.some((account) => account.toLowerCase() === transaction.from.toLowerCase())) {
      throw new Error(`Select the account ${transaction.from} in your wallet, and try again.`);
    }
    if (Number(await ask("eth_chainId")) !== Number(transaction.chainId)) {
      await ask("wallet_switchEthereumChain", { chainId: transaction.chainId });
    }
    hash = await ask("eth_sendTransaction", transaction);
    await fetch("signed?" + new URLSearchParams({ signature: hash }));
    show("Sent. You can close this page. The terminal shows the result.");
  } catch (error) {
    show(hash ? `Sent as ${hash}, but the command has ended.` : error.message || "The wallet did not send it.");
    button.disabled = Boolean(hash);
  }
}

fetch("sign.json").then((answer) => answer.json()).then((data) => {
  for (const [name, value] of data.rows) {
    document.getElementById("claim").append(
      Object.assign(document.createElement("dt"), { textContent: name }),
      Object.assign(document.createElement("dd"), { textContent: value }));
  }
  const button = document.getElementById("sign");
  button.addEventListener("click", () => send(data, button));
});
