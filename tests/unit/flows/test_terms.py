"""Legs and flows as JSON. A malformed file gives an error message and never a crash."""

import json
from dataclasses import replace
from typing import Any

import pytest

from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.flows.terms import describe_leg, leg_to_json, read_legs
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET

CHAIN = ChainId(7)
SPEC = NetworkSpec(
    b"\x01" * 32,
    0,
    500,
    CHAIN,
    (ChainSpec(CHAIN, (("Escrow", b"\x05" * 20),)),),
    Parameters.devnet((CHAIN,)).encode(),
    rule_set=RULE_SET,
)
LEG = {
    "chain": CHAIN,
    "payer": "0x" + "0a" * 20,
    "token": "0x" + "0c" * 20,
    "amount": 5,
    "deposit": 1,
    "receiver": "0x" + "0b" * 20,
}


@pytest.mark.parametrize(
    "change",
    [
        '{"chain": Infinity}',
        '{"chain": 1e999}',
        '{"chain": NaN}',
        '{"chain": null}',
        '{"chain": 8}',
        '{"amount": Infinity}',
        '{"amount": 0}',
        '{"deposit": -1}',
        '{"payer": "0x11"}',
        '{"receiver": 5}',
        '{"into": "Vault"}',
        '{"market": "ETH-USD", "account": Infinity}',
    ],
)
def test_invalid_legs_are_refused(change: str) -> None:
    row: dict[str, Any] = LEG | json.loads(change)
    assert [leg_to_json(leg) for leg in read_legs(SPEC, [LEG], "legs")] == [LEG]  # the control
    with pytest.raises(ConfigError, match=r"cannot read the legs|chain 8"):
        read_legs(SPEC, [row], "legs")


@pytest.mark.parametrize(
    ("side", "action"),
    [({}, "reduces"), ({"opens": "long"}, "opens a long"), ({"opens": "short"}, "opens a short")],
)
def test_a_trade_is_described_with_its_direction(side, action):
    row = {"chain": CHAIN, "payer": LEG["payer"], "amount": 5, "market": "ETH-USD"}
    (leg,) = read_legs(
        replace(SPEC, generation=2), [row | {"into": "0x" + "0d" * 20} | side], "legs.json"
    )
    assert describe_leg(leg) == f"{action} ETH-USD of account 0"
