"""A stand-in for a browser wallet, with the rules of EIP-1193, 712, 3085, 3326 and 5792.

The page's `window.ethereum` only queues requests. `BrowserWallet` answers them in the test's
process, where it has the keys and the chains.
"""

import json
import re
import time
import urllib.request
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.devnet.cluster import scaled_timeout
from tests.support.pages.browser import POLL_S, TIMEOUT_S, Browser

PROVIDER = """
const waiting = new Map();
let count = 0;
window.walletRequests = [];
window.walletAnswers = (id, { result, error }) =>
  error ? waiting.get(id).reject(error) : waiting.get(id).resolve(result);
window.ethereum = { request: ({ method, params }) => new Promise((resolve, reject) => {
  waiting.set(++count, { resolve, reject });
  window.walletRequests.push(JSON.stringify([count, method, params ?? []]));
}) };
"""
REJECTED, UNAUTHORIZED, UNSUPPORTED, UNKNOWN_CHAIN, INVALID = 4001, 4100, 4200, 4902, -32602
BATCHING = {"0x0": {"atomic": {"status": "supported"}}}
_QUANTITY, _DATA = re.compile("0x(0|[1-9a-f][0-9a-f]*)"), re.compile("0x([0-9a-f]{2})*")
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class WalletError(Exception):
    """A `ProviderRpcError`: its code and its message."""


def _require(condition: object, code: int, message: str) -> None:
    if not condition:
        raise WalletError(code, message)


def signer(key: bytes) -> Callable[[Mapping[str, Any]], bytes]:
    """Return a function that signs EIP-712 data with a key."""
    return lambda typed: bytes(
        Account.sign_message(encode_typed_data(full_message=dict(typed)), key).signature
    )


@dataclass
class BrowserWallet:
    """One account in a wallet.

    Args:
        account: its address.
        chains: those that the wallet knows. It starts on the first.
        sign: returns the account's signature of EIP-712 data.
        send: takes the chain and a transaction, and returns a hash.
        rejects: how many of the next confirmations its user rejects.
        capabilities: by chain id in hex, or None for a wallet without EIP-5792.
        batch_error: the code with which it refuses every batch, or 0.
        batch_status: how its batches end. With 600, only the first call is sent.
    """

    account: str
    chains: list[int]
    sign: Callable[[Mapping[str, Any]], bytes]
    send: Callable[[int, dict[str, str]], str] = lambda chain, transaction: "0x" + "ab" * 32
    rejects: int = 0
    capabilities: Mapping[str, Any] | None = None
    batch_error: int = 0
    batch_status: int = 200
    confirmed: list[Any] = field(default_factory=list)
    """The transactions, the batches and the EIP-712 data that its user confirmed."""
    _connected: bool = False
    _chain: int = 0
    _batches: dict[str, dict[str, Any]] = field(default_factory=dict)

    def request(self, method: str, params: list[Any]) -> Any:
        """Answer a request, or raise `WalletError`."""
        chain = self._chain or self.chains[0]
        match method:
            case "eth_chainId":
                return hex(chain)
            case "eth_requestAccounts" | "eth_accounts":
                self._connected |= method == "eth_requestAccounts"
                return [self.account.lower()] if self._connected else []
            case "wallet_switchEthereumChain":
                wanted = params[0]["chainId"]
                _require(_QUANTITY.fullmatch(wanted), INVALID, "chainId is not a quantity")
                _require(int(wanted, 16) in self.chains, UNKNOWN_CHAIN, "Unrecognized chain ID")
                self._chain = int(wanted, 16)
                return None
            case "wallet_addEthereumChain":
                (added,) = params
                _require(_QUANTITY.fullmatch(added["chainId"]), INVALID, "not a chain id")
                _require(added["rpcUrls"] and added["chainName"], INVALID, "a field is missing")
                _require(added["nativeCurrency"]["decimals"] == 18, INVALID, "bad decimals")
                self.chains.append(int(added["chainId"], 16))
                return None
            case "eth_signTypedData_v4":
                typed = json.loads(params[1], parse_int=_exact, parse_float=_exact)
                self._confirm(params[0], typed["domain"].get("chainId", chain) == chain, typed)
                return "0x" + self.sign(typed).hex()
            case "eth_sendTransaction":
                (sent,) = params
                is_hex = _QUANTITY.fullmatch(sent["value"]) and _DATA.fullmatch(sent["data"])
                _require(is_hex, INVALID, "value or data is not hex")
                self._confirm(sent["from"], sent["chainId"] == hex(chain), sent)
                return self.send(chain, sent)
            case "wallet_getCapabilities" if self.capabilities is not None:
                self._authorize(params[0])
                _require(all(map(_QUANTITY.fullmatch, params[1])), INVALID, "not a chain id")
                return {k: v for k, v in self.capabilities.items() if k in ("0x0", *params[1])}
            case "wallet_sendCalls" if self.capabilities is not None:
                return {"id": self._send_calls(chain, *params)}
            case "wallet_getCallsStatus" if self.capabilities is not None:
                _require(params[0] in self._batches, 5730, "Unknown bundle id")
                return self._batches[params[0]] | {"status": self.batch_status}
            case _:
                raise WalletError(UNSUPPORTED, f"{method} is not supported")

    def _send_calls(self, chain: int, batch: dict[str, Any]) -> str:
        _require(batch["version"] == "2.0.0", INVALID, "unknown version")
        _require(isinstance(batch["atomicRequired"], bool), INVALID, "atomicRequired is missing")
        _require({"0x0", hex(chain)} & set(self.capabilities or ()), 5710, "Unsupported chain id")
        for call in batch["calls"]:
            is_hex = _QUANTITY.fullmatch(call["value"]) and _DATA.fullmatch(call["data"])
            _require(is_hex and call.keys() == {"to", "data", "value"}, INVALID, "not a call")
        _require(not self.batch_error, self.batch_error, "The wallet refuses the batch.")
        self._confirm(batch["from"], batch["chainId"] == hex(chain), batch)
        sent = batch["calls"][: {200: None, 600: 1}.get(self.batch_status, 0)]
        name = f"0x{len(self._batches):0128x}"
        self._batches[name] = {
            "version": "2.0.0", "id": name, "chainId": hex(chain), "atomic": False,
            "receipts": [{"transactionHash": self.send(chain, call)} for call in sent],
        }  # fmt: skip
        return name

    def _authorize(self, account: str) -> None:
        authorized = self._connected and account.lower() == self.account.lower()
        _require(authorized, UNAUTHORIZED, "the account is not authorized")

    def _confirm(self, account: str, on_this_chain: bool, content: Any) -> None:
        self._authorize(account)
        _require(on_this_chain, INVALID, "chainId must match the selected chain")
        if self.rejects:
            self.rejects -= 1
            raise WalletError(REJECTED, "User rejected the request.")
        self.confirmed.append(content)

    def open(self, browser: Browser, url: str) -> None:
        """Load a page anew with this wallet installed, and wait until it shows its button."""
        browser.open("about:blank")
        script = browser.cdp("Page.addScriptToEvaluateOnNewDocument", source=PROVIDER)
        browser.open(url)
        browser.cdp("Page.removeScriptToEvaluateOnNewDocument", **script)
        browser.wait("return !document.querySelector('#start').hidden")

    def answer_until(self, browser: Browser, text: str) -> None:
        """Press the page's button, and answer its requests until its status has a text."""
        browser.click("#start")
        end = time.monotonic() + scaled_timeout(3 * TIMEOUT_S)
        while text not in (status := browser.text("#say")):
            assert time.monotonic() < end, (status, browser.text("#requests"))
            self.answer(browser)
            time.sleep(POLL_S)

    def answer(self, browser: Browser, holds: str = "") -> Any:
        """Answer the page's requests. Return the parameters of the method `holds`, unanswered."""
        for request in browser.run("return window.walletRequests.splice(0)"):
            number, method, params = json.loads(request)
            if method == holds:
                return params
            try:
                answer = {"result": self.request(method, params)}
            except WalletError as error:
                answer = {"error": dict(zip(("code", "message"), error.args, strict=True))}
            browser.run("window.walletAnswers(...arguments)", number, answer)
        return None


def _exact(text: str) -> int:
    _require(text.isdigit() and int(text) < 2**53, INVALID, f"{text} is not a safe integer")
    return int(text)


def page_request(url: str, path: str, body: Any = None, **headers: str) -> Any:
    """Return the JSON answer to a request that the page at an address makes to its command."""
    origin, token = url.split("/#")
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(
        f"{origin}/{path}?token={token}", data, {"origin": origin} | headers
    )
    with _DIRECT.open(request, timeout=scaled_timeout(TIMEOUT_S)) as answer:
        return json.load(answer)
