// Asks the browser wallet to sign an unwind order, and passes the signatures to the local command.
// The order lets a keeper sell collateral to repay debt.
"use strict";

const show = (text) => { document.getElementById("say").textContent = text; };
const ask = (method, ...params) => window.ethereum.request({ method, params });

async function sign(data) {
  if (!window.ethereum) {
    show("This browser has no wallet. Open the page in the browser that has one.");
    return;
  }
  try {
    const accounts = await ask("eth_requestAccounts");
    if (!accounts.some((account) => account.toLowerCase() === data.owner.toLowerCase())) {
      show(`Select the account ${data.owner} in your wallet, and try again.`);
      return;
    }
    // Wallets refuse typed data for a chain other than the selected one.
    if (Number(await ask("eth_chainId")) !== Number(data.chain)) {
      await ask("wallet_switchEthereumChain", { chainId: data.chain });
    }
    if (data.approve) {
      await ask("eth_sendTransaction", { from: data.owner, ...data.approve });
      data.approve = null;
      show("When the approval has been executed, press the button again to sign the order.");
      return;
    }
    const permit = data.permit ? await ask("eth_signTypedData_v4", data.owner, JSON.stringify(data.permit)) : "0x";
    const signature = await ask("eth_signTypedData_v4", data.owner, JSON.stringify(data.order));
    const answer = await fetch("signed?" + new URLSearchParams({ signature, permit }));
    show(answer.ok ? "Signed. The terminal shows whether the order was accepted." : "The command rejected the signatures.");
  } catch (error) {
    show(error.message || "The wallet did not sign.");
  }
}

fetch("sign.json").then((answer) => answer.json()).then((data) => {
  for (const [name, value] of data.rows) {
    document.getElementById("claim").append(
      Object.assign(document.createElement("dt"), { textContent: name }),
      Object.assign(document.createElement("dd"), { textContent: value }));
  }
  document.getElementById("sign").addEventListener("click", () => sign(data));
});
