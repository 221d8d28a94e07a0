"""Independent clients trade against the stand-in, so that it cannot drift into its own protocol."""

import json
import subprocess
import sys
from decimal import Decimal
from importlib.metadata import version

import pytest

from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.devnet.hyperliquid.server import serve
from keeper.settings.keys import address_of
from keeper.venues.hyperliquid import signing
from tests.support.cached_packages import HYPERLIQUID_SDK, installed
from tests.support.shared_data import ROOT

KEY = b"\x05" * 32
TRADER = "0x" + address_of(KEY).hex()


def with_positions(**options):
    exchange = StandInExchange(**options)
    exchange.deposit(TRADER, 10_000)
    exchange.open(TRADER, "ETH", -10)
    exchange.open(TRADER, "BTC", 1, margin=6_000)
    return exchange


@pytest.mark.long
def test_the_official_sdk_and_ccxt_trade_against_the_stand_in():
    packages = installed("hyperliquid-clients", f"ccxt=={version('ccxt')}", HYPERLIQUID_SDK)
    exchange = with_positions()
    # -S hides this environment's packages, whose eth-account the SDK does not accept.
    command = [
        sys.executable,
        "-S",
        "-P",
        str(ROOT / "tests/support/exchanges/hyperliquid_clients.py"),
    ]
    with serve(exchange.handle) as url:
        done = subprocess.run(
            [*command, url, "0x" + KEY.hex()], env={"PYTHONPATH": str(packages)},
            capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip
    assert done.returncode == 0, done.stderr
    results = json.loads(done.stdout)
    assert results["ccxt"] == [9, 2]
    for name, text in (
        ("bad_price", "tick size"),
        ("too_small", "$10"),
        ("increase", "Reduce only"),
    ):
        assert text in results[name]["response"]["data"]["statuses"][0]["error"]
    kinds = "approveAgent", "order", "updateIsolatedMargin", "sendAsset", "withdraw3", "order"
    assert tuple(action["type"] for action in exchange.executed) == kinds
    assert exchange.traders[TRADER].positions["ETH"].size == -7


def test_the_stand_in_enforces_nonces_expiry_and_both_rate_limits():
    now_ms = 1_800_000_000_000
    exchange, signer = (
        with_positions(clock=lambda: now_ms / 1000),
        signing.AgentSigner(KEY, mainnet=False),
    )

    def send(nonce, expires=now_ms):
        order = signing.reduce_order(1, Decimal("0.01"), Decimal(2_100), "0x" + "ab" * 16, buy=True)
        return str(exchange.handle("/exchange", signer.sign(order, nonce, expires, None))[1])

    assert "filled" in send(now_ms)
    assert "duplicate nonce" in send(now_ms)
    assert "too far" in send(now_ms + 2 * 86_400_000)
    assert "expired" in send(now_ms + 1, now_ms - 1)
    exchange.traders[TRADER].actions = 20_000
    assert "Too many cumulative requests" in send(now_ms + 2)
    statuses = [exchange.handle("/info", {"type": "meta"})[0] for _ in range(60)]
    assert statuses == [200] * 59 + [429]
