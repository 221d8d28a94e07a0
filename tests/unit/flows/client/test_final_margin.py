"""Protection reports a safe health only if keepers see one too."""

from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from keeper.common.errors import UnreachableError
from keeper.common.legs import Leg, LegKind
from keeper.flows.client import keepers_view, protection
from keeper.flows.client.errors import RefusedError
from keeper.flows.client.intent import IntentStep
from keeper.flows.client.steps import read_step
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters
from keeper.settings.waits import Waits
from tests.support.clearing_model import E8, ETH, UNIT, USD, USDC, A, B

CASH = Leg(A, bytes(20), USDC, LegKind.COLLATERAL, 1_000 * USD)
LONG = Leg(B, bytes(20), ETH, LegKind.PERP, UNIT, -2_000 * USD)
MARKS = Marks({USDC: E8, ETH: 2_000 * E8}, {}, Parameters.devnet([A, B]).margin, {A: 0, B: 0})
STATE = SimpleNamespace(equity_uusd=CASH.size, health_ppm=8 * USD, positions=[1], unread_chains=[B])
INPUTS = SimpleNamespace(state=STATE, legs=(CASH, LONG), engine=Engine(MARKS), heads={}, doubted={})


@pytest.fixture(autouse=True)
def without_reports(monkeypatch):
    monkeypatch.setattr(keepers_view, "waits_on", lambda *_: Waits(960, 1_140, False))


@pytest.mark.parametrize(
    ("finals", "status"),
    [
        ({}, "the health is above the level"),
        ({A: [replace(CASH, size=900 * USD)]}, "the health is above the level"),
        ({A: [replace(CASH, size=150 * USD)]}, "NOT CONFIRMED: keepers see a health of 1."),
        ({A: [replace(CASH, size=50 * USD)]}, "NOT PROTECTED: keepers see a health of 0."),
        (UnreachableError("pruned"), "NOT CONFIRMED: the health that keepers see is unknown"),
    ],
)
def test_the_status_follows_the_final_blocks(monkeypatch, finals, status):
    monkeypatch.setattr(protection, "read_account", lambda _: INPUTS)
    monkeypatch.setattr(keepers_view, "lagging_legs", Mock(side_effect=[finals]))
    watch = Mock(liquidations={}, **{"check.return_value": ""})
    monkeypatch.setattr(protection, "AccountLiquidations", Mock(return_value=watch))
    step, lines = IntentStep("monitor", 0, "", {"duration_s": 0, "floor_ppm": 2 * USD}), []
    with suppress(RefusedError):
        protection.monitor(None, read_step(step), lambda *line: lines.append(line))
    condition, detail = lines[0]
    assert detail.startswith(status)
    conditions = {"NOT CONFIRMED": "unconfirmed", "NOT PROTECTED": "unprotected"}
    assert condition == conditions.get(status.split(":")[0], "protected")


def test_a_frozen_endpoint_is_notified_once_even_after_another_warning(monkeypatch):
    times, bodies = [0], []
    frozen = SimpleNamespace(**vars(INPUTS) | {"heads": {B: SimpleNamespace(timestamp=0)}})
    clock = Mock(sleep=lambda _: times.append(times[-1] + 100))
    clock.unix = clock.unix_s = clock.monotonic = lambda: times[-1]
    watch = Mock(liquidations={}, **{"check.return_value": ""})
    for name, value in {
        "read_account": Mock(side_effect=[UnreachableError("HTTP 503"), *[frozen] * 3]),
        "AccountLiquidations": Mock(return_value=watch),
        "CLOCK": clock,
        "time": clock,
    }.items():
        monkeypatch.setattr(protection, name, value)
    monkeypatch.setattr(keepers_view, "lagging_legs", lambda *_: {})
    step = IntentStep("monitor", 0, "", {"duration_s": 300, "floor_ppm": 2 * USD})
    with pytest.raises(RefusedError, match="its endpoint lags"):
        protection.monitor(None, read_step(step), Mock(), lambda _, body: bodies.append(body))
    assert ["lags" in body for body in bodies] == [False, True]


def test_final_blocks_are_read_again_only_until_the_changes_are_final(monkeypatch):
    scan = Mock(side_effect=[UnreachableError("down"), {A: [CASH]}, {}])
    monkeypatch.setattr(keepers_view, "lagging_legs", scan)
    monkeypatch.setattr(keepers_view, "REREAD_S", 0)
    final = keepers_view.KeepersMargin(None)
    assert [final.read(INPUTS) is None for _ in range(4)] == [True, False, False, False]
    assert scan.call_count == 3
