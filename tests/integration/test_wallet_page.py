"""The page on which a browser's wallet signs a statement of account."""

import json
import threading
from pathlib import Path

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.cli.common import wallet
from keeper.devnet.chains import free_port
from keeper.flows.standing.statement import typed_data
from tests.support.browser import chromium
from tests.support.sealed_accounts import trader
from tests.unit.flows.standing.test_statement import CLAIM, SECRET

WALLET = """
window.ethereum = { request: async ({ method, params }) => {
  if (method === "eth_requestAccounts") return ["0x01"];
  window.asked = JSON.parse(params[1]);
  return SIGNATURE;
} };
"""


def test_the_command_receives_the_wallets_signature(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    typed, port, signatures = typed_data(CLAIM, SECRET), free_port(), list[bytes]()
    message = encode_typed_data(full_message=typed)
    signature = bytes(Account.sign_message(message, trader(3).secret).signature)
    opened = threading.Event()
    monkeypatch.setattr(wallet.webbrowser, "open", lambda _: opened.set())
    asking = threading.Thread(target=lambda: signatures.append(wallet.sign_in_browser(typed, port)))
    with chromium(tmp_path) as browser:
        asking.start()
        assert opened.wait(20)
        source = WALLET.replace("SIGNATURE", json.dumps("0x" + signature.hex()))
        browser.cdp("Page.addScriptToEvaluateOnNewDocument", source=source)
        browser.look(390)
        browser.open(f"http://127.0.0.1:{port}/")
        browser.wait("return document.querySelector('dd')")
        assert "A Lender" in browser.text("#claim")
        assert "$250,000" in browser.text("#claim")
        browser.picture(tmp_path / "wallet.png")
        browser.click("#sign")
        browser.wait("return document.querySelector('#say').innerText.startsWith('Signed')")
        assert browser.run("return window.asked") == typed
        asking.join(20)
    assert signatures == [signature]
