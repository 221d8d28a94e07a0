"""The ranking of routes."""

import pytest

from keeper.trader.intents.transfers.choice import RouteOption, rank, trust_class

OPTIONS = [
    RouteOption("paused", 1, "canonical", 0, 0, False, "it is paused"),
    RouteOption("slow", 1, "multisig", 60_000, 1_140, False),
    RouteOption("quick", 1, "optimistic", 1_040_000, 60, True),
    RouteOption("quicker", 1, "bonded", 1_040_000, 30, True),
]


@pytest.mark.parametrize(
    ("within_s", "trust", "chosen"),
    [
        (1_140, "", ["slow"]),
        (1_139, "", ["quicker"]),
        (1_140, "Bonded", ["quicker"]),
        (60, "optimistic", ["quick"]),
        (59, "optimistic", []),
        (1_140, "canonical", []),
    ],
)
def test_only_the_best_acceptable_route_has_no_reason(within_s, trust, chosen):
    ranking = rank(OPTIONS, within_s, trust_class(trust))
    assert [option.name for option in ranking if not option.reason] == chosen
    assert all(option.reason for option in ranking[1:])
