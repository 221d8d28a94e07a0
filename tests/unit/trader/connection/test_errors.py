"""The client explains the revert reasons of current and of released contracts alike."""

import pytest

from keeper.contracts import artifact
from keeper.trader.connection.errors import refusal
from tests.support.releases.released_contracts import released_creation

REWORDED = [
    ("perps: the price is yet to come", "perps: price not yet available"),
    ("perps: a flow is to open", "perps: credit reserved by a flow"),
    ("perps: the house is full", "perps: insufficient pool credit"),
    ("perps: the feed is gone", "perps: feed unavailable"),
    ("perps: an order waits", "perps: order pending"),
    ("perps: no order waits", "perps: no pending order"),
    ("perps: too many orders wait", "perps: too many pending orders"),
    ("perps: not that much open", "perps: size exceeds position"),
]


@pytest.mark.parametrize(("released", "current"), REWORDED)
def test_both_wordings_get_the_same_cause_and_remedy(released: str, current: str) -> None:
    old, new = (refusal(f"execution reverted: {text}", 1) for text in (released, current))
    assert (old.reason, new.reason) == (released, current)
    assert old.what.removesuffix(f" ({released})") == new.what.removesuffix(f" ({current})")
    assert old.remedy == new.remedy
    assert "the contract rejected the call" not in new.what


@pytest.mark.parametrize(("released", "current"), REWORDED)
def test_each_wording_is_in_the_code_of_its_contract(released: str, current: str) -> None:
    assert current.encode() in artifact("Perps").bytecode + released_creation("Perps", 6)
    assert released.encode() in released_creation("Perps", 2)


def test_an_unknown_reason_is_quoted() -> None:
    error = refusal("vault: exit expired", 1)
    assert error.what == "the contract rejected the call: vault: exit expired"
    assert error.reason == "vault: exit expired"
