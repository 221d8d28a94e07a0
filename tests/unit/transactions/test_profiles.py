"""The lifetime and the fee cap of each kind of transaction."""

import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

from keeper.transactions import profiles
from keeper.transactions.profiles import TransactionProfile
from keeper.transactions.request import SenderRole

NAME_BY_VERB = {
    "settle": "SETTLEMENT",
    "execute": "LIQUIDATION",
    "activate": "ACTIVATION",
    "report": "SLASHING",
    "deliver": "BRIDGE_DELIVERY",
    "fill": "ORDER_FILL",
    "request": "STANDBY",
    "trade": "TRADE",
    "maintain": "VAULT_UPKEEP",
    "bridge": "SHIPMENT",
    "reduce": "DELEVERAGE",
    "hedge": "HEDGE",
}
"""The profile of each row of the documented table, by the row's first word."""


def test_without_a_price_the_fee_cap_assumes_3_000_dollars_for_the_native_token():
    call = SimpleNamespace(chain=1, to=bytes(20), data=b"")
    request = TransactionProfile(SenderRole.URGENT, 60, 150).request(b"key", call, 99, "why")
    assert (request.cap_usd, request.deadline, request.role) == (150, 99, SenderRole.URGENT)
    assert 0 <= 10**18 // 20 - request.fee_cap < 150


def test_the_documented_lifetimes_and_fee_caps_are_in_force():
    page = (Path(__file__).parents[3] / "docs/explanation/transactions.md").read_text()
    row = r"^\| (\w+).*\| (\w+) \| (\d+) s \| \$(\d+) \|$"
    rows = re.findall(row, page.replace(",", ""), re.MULTILINE)
    documented = {
        f"{NAME_BY_VERB[first_word]}_PROFILE": TransactionProfile(
            SenderRole(sender), int(life_s), int(cap)
        )
        for first_word, sender, life_s, cap in rows
    }
    in_force = {
        n: profile
        for n, profile in vars(profiles).items()
        if isinstance(profile, TransactionProfile)
    }
    assert documented == {
        name: replace(profile, kind=None, policy="") for name, profile in in_force.items()
    }
