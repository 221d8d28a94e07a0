"""Margin formulas and signatures against answers that were recorded from Hyperliquid."""

import csv
import json
import random
from decimal import Decimal

import pytest
from eth_account.messages import _hash_eip191_message, encode_typed_data

from keeper.common.crypto import ecdsa
from keeper.venues.hyperliquid import signing
from keeper.venues.hyperliquid.accounts import UserState, margin_accounts
from keeper.venues.hyperliquid.markets import markets_of, tiers_of, wire
from keeper.venues.margin_account import MarginAccount, MarginHolding
from tests.support.shared_data import shared_path


def recorded(name):
    return json.loads(shared_path(f"vectors/derivatives/{name}.json").read_text())


def recorded_markets():
    return markets_of([recorded("meta_and_asset_ctxs"), recorded("meta_and_asset_ctxs_hip3")[0]])


def test_every_recorded_liquidation_price_is_reproduced_within_a_millionth():
    rows = list(
        csv.DictReader(shared_path("vectors/derivatives/positions.csv").read_text().splitlines())
    )
    assert len(rows) == 22
    for row in rows:
        size, venue_price = Decimal(row["szi"]), Decimal(row["liquidationPx"] or 0)
        holding = MarginHolding(
            row["coin"], row["coin"], size, Decimal(row["positionValue"]) / abs(size),
            tiers=tiers_of([(Decimal(0), int(row["maxLeverage"]))]), reported=venue_price,
        )  # fmt: skip
        other = Decimal(row["maintenance"]) - holding.margin()[0] if row["maintenance"] else 0
        account = MarginAccount(
            "hyperliquid", "", (holding,), Decimal(row["equity"]), Decimal(other)
        )
        assert (
            abs((account.liquidation_price(holding) or 0) - venue_price) <= venue_price / 10**6
        ), row
        assert not account.reconciled().mismatch


def test_prices_of_an_earlier_formula_are_noticed_and_the_venues_figure_is_shown():
    state = UserState("disabled", {"": recorded("clearinghouse_state_cross_2023")})
    (account,) = margin_accounts("hyperliquid", state, recorded_markets())
    assert "the venue's liquidation price of" in account.mismatch
    assert account.liquidation_price(account.holdings[0]) == Decimal("173198.69592357")


def test_equity_equals_maintenance_margin_at_the_liquidation_price_across_tiers():
    rng = random.Random(1)
    tiered = [
        candidate for candidate in recorded_markets().by_coin.values() if len(candidate.tiers) > 1
    ]
    crossings = 0
    for _ in range(300):
        market, size = (
            rng.choice(tiered),
            Decimal(rng.choice((-1, 1)) * int(10 ** rng.uniform(4, 7))),
        )
        holding = MarginHolding("X", "X", size, Decimal(100), tiers=market.tiers)
        account = MarginAccount("", "", (holding,), abs(holding.value) * rng.randint(20, 90) / 100)
        move = account.liquidation_price(holding) / 100 - 1
        assert abs(account.surplus({"X": move})) < Decimal("1e-9")
        crossings += holding.margin(move)[1] != holding.margin()[1]
    assert crossings > 10


def test_asset_ids_and_rounding_follow_the_recorded_markets():
    markets = recorded_markets().by_coin
    assert (markets["ETH"].asset, markets["xyz:TSLA"].asset) == (1, 110_001)
    assert markets["ETH"].tiers[0] == (Decimal("0.02"), 0)
    for coin, price, buy, sell in (
        ("ETH", "3467.987", "3467.9", "3468"),
        ("BTC", "123456.7", "123456", "123457"),
        ("DYDX", "0.0123456", "0.01234", "0.01235"),
    ):
        limits = [
            wire(markets[coin].limit_price(Decimal(price), buy=side)) for side in (True, False)
        ]
        assert limits == [buy, sell]


def test_every_recorded_signature_is_reproduced():
    vectors = recorded("signatures")
    assert len(vectors) == 30
    kinds = {name: kind for kind, (name, _) in signing.USER_ACTIONS.items()}
    for vector in vectors:
        if vector["scheme"] == "l1":
            terms = (
                vector["action"],
                vector["nonce"],
                vector["vaultAddress"],
                vector["expiresAfter"],
            )
            digest = signing.agent_digest(*terms, mainnet=vector["mainnet"])
        else:
            action = vector["action"] | {"type": kinds[vector["type"]]}
            digest = signing.user_digest(action)
            assert digest == _hash_eip191_message(
                encode_typed_data(full_message=signing.typed_data(action))
            )
        signature = signing.signature_json(ecdsa.sign(bytes.fromhex(vector["key"][2:]), digest))
        assert signature == {
            key: value if key == "v" else hex(int(value, 16))
            for key, value in vector["signature"].items()
        }


ORDER = signing.reduce_order(1, Decimal(1), Decimal(2), "0x" + "ab" * 16, buy=True)


@pytest.mark.parametrize(
    "action",
    [
        ORDER | {"orders": [ORDER["orders"][0] | {"r": False}]},
        ORDER | {"orders": [ORDER["orders"][0] | {"t": {"limit": {"tif": "Gtc"}}}]},
        ORDER | {"builder": {"b": "0x" + "11" * 20, "f": 10}},
        signing.add_isolated_margin(1, -1),
        {"type": "vaultTransfer", "usd": 1},
        {"type": "updateLeverage", "asset": 1, "leverage": 25},
    ],
)
def test_the_agent_signs_only_reductions_and_margin_additions(action):
    agent = signing.AgentSigner(b"\x01" * 32, mainnet=True)
    assert agent.sign(ORDER, 1, 2, None)["signature"]
    with pytest.raises(ValueError, match="only reduce-only"):
        agent.sign(action, 1, 2, None)


def test_a_key_with_funds_signs_only_for_listed_destinations():
    action = signing.user_action("withdraw3", mainnet=True, destination="0xa", amount="1", time=1)
    signer = signing.TransferSigner(b"\x01" * 32)
    assert signer.sign(action, ["0xa"])["nonce"] == 1
    with pytest.raises(ValueError, match="listed destinations"):
        signer.sign(action, ["0xb"])
