"""Typed steps read and write the dictionaries that every release has stored."""

from typing import get_args

import msgspec
import pytest

from keeper.common.errors import ConfigError
from keeper.trader import IntentStep, TraderIntent
from keeper.trader.intents.intent import IntentStore, StepAction
from keeper.trader.intents.steps import planned_step, read_step

BIG = 2**70 + 1
WITHDRAWAL = {"token": "WETH", "amount": str(BIG), "to": "0x11"}
PAYMENT = WITHDRAWAL | {"fee_uusd": 0, "gas_uusd": 7}
BRIDGE = PAYMENT | {
    "destination": 2, "max_input": str(BIG + 1), "seconds": 9, "within_s": 60, "bridge": "cctp",
    "mode": "", "section": {"chains": {"1": {"domain": 0}}},
}  # fmt: skip
TRADE = {"market": "ETH-USD", "size": str(-BIG), "close": False, "worst_e8": 0}
MONITOR = {"floor_ppm": 1, "target_ppm": 2, "budget_uusd": 0, "reduce": False, "duration_s": 5}
EXITS = {"market": "ETH-USD", "side": 1, "stop_e8": 5, "take_e8": 0}
SENT = {"chain": 1, "transaction": "0x22", "block": 4}
REQUESTED = SENT | {"vault": "0x33", "token": "WETH", "amount": BIG, "to": "0x11", "nonce": 0}
FILLED = SENT | {"market": "ETH-USD", "number": 0, "state": "filled", "size": -BIG, "price_e8": 3}
WATCHED = {
    "until": 9, "deposited_uusd": 0, "reductions": 0, "unprotected_checks": 0,
    "began": {"1": [5, {"ETH-USD": BIG}]}, "liquidations": {}, "held": [[1, BIG, -BIG, 0]],
    "held_block": {"1": 6}, "reached": "", "is_filled": False, "exit": "closed",
}  # fmt: skip
CALL = {"to": "0x44", "data": "0x", "value": "0", "nonce": 0}
RELEASED = [
    ("deposit", {"token": "0x55", "amount": str(BIG)}, {"from_block": 3}),
    ("deposit", PAYMENT, {"from_block": 3, "input": str(BIG), "call": CALL}),
    ("lend", {"amount": "5"}, {"transaction": "0x22"}),
    ("leave", {"amount": "5"}, {}),
    ("withdraw", WITHDRAWAL, {"from_block": 3}),
    ("withdraw", WITHDRAWAL, REQUESTED | {"state": "paid", "outcome": "paid"}),
    ("trade", TRADE, FILLED | {"outcome": "traded"}),
    ("order", {"order": "0x66", "within_s": 60}, {"order": "0x77", "deadline": 8, "state": "open"}),
    ("bridge", BRIDGE, {"input": "6", "transaction": "0x22", "delay": "", "max_claim_uusd": 0}),
    ("monitor", MONITOR, {}),
    ("monitor", MONITOR | {"exits": EXITS}, WATCHED),
]


@pytest.mark.parametrize(("action", "terms", "result"), RELEASED)
def test_a_released_step_is_stored_unchanged(action, terms, result):
    step = read_step(IntentStep(action, 1, "", terms, result=dict(result)))
    step.store()
    assert msgspec.json.decode(msgspec.json.encode(step.record.result)) == result
    assert planned_step(action, 1, "", step.terms).terms == terms


@pytest.mark.parametrize("terms", [{}, {"amount": "much"}, {"amount": None}])
def test_a_damaged_step_is_named(terms):
    with pytest.raises(ConfigError, match="a step of the intent is damaged"):
        read_step(IntentStep("lend", 1, "", terms))


@pytest.mark.parametrize(("state", "condition"), [("planned", "discarded"), ("failed", "refused")])
def test_a_failed_intent_of_an_earlier_release_gets_its_condition(tmp_path, state, condition):
    step = IntentStep("lend", 1, "", {"amount": "5"}, state)
    IntentStore(tmp_path).save(intent := TraderIntent("lend", "", [step], state="failed"))
    assert IntentStore(tmp_path).load(intent.id).condition == condition


def test_an_intent_of_an_earlier_release_has_no_condition():
    intent = msgspec.json.decode(b'{"kind": "hold", "goal": "", "steps": []}', type=TraderIntent)
    assert (intent.condition, intent.cautions) == ("", [])


def test_the_reference_of_a_step_names_every_action():
    assert [name for name in get_args(StepAction) if f'"{name}"' not in IntentStep.__doc__] == []
