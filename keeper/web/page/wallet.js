// Asks the browser wallet to sign a solvency claim (EIP-712), and passes the signature to the local command.
"use strict";

const say = (text) => { document.getElementById("say").textContent = text; };

async function sign(data) {
  if (!window.ethereum) {
    say("This browser has no wallet. Open the page in the browser that has one.");
    return;
  }
  try {
    const [account] = await window.ethereum.request({ method: "eth_requestAccounts" });
    const signature = await window.ethereum.request({
      method: "eth_signTypedData_v4",
      params: [account, JSON.stringify(data)],
    });
    const answer = await fetch("signed?" + new URLSearchParams({ signature }));
    say(answer.ok ? "Signed. You can close this page." : "The program rejected the signature.");
  } catch (error) {
    say(error.message || "The wallet did not sign.");
  }
}

fetch("sign.json").then((answer) => answer.json()).then((data) => {
  const claim = document.getElementById("claim");
  const { reader, equityUsd, healthPercent, view } = data.message;
  const rows = [["To", reader], ["Equity of at least", `$${Number(equityUsd).toLocaleString("en")}`],
    ["Health of at least", (healthPercent / 100).toFixed(1)], ["In view", view]];
  for (const [name, value] of rows) {
    claim.append(Object.assign(document.createElement("dt"), { textContent: name }),
      Object.assign(document.createElement("dd"), { textContent: value }));
  }
  document.getElementById("sign").addEventListener("click", () => sign(data));
});
