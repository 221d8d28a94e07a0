"""Protection reports a safe health only if keepers see one too."""

from contextlib import suppress
from unittest.mock import Mock

import pytest

from keeper.common.errors import UnreachableError
from keeper.trader.account.sealed import Missing
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.reader import Head
from keeper.trader.intents.intent import IntentStep
from keeper.trader.intents.steps import read_step
from keeper.trader.protection import watch as protection
from tests.support.models.clearing import USD, B
from tests.support.models.statements import cash, position, statement_of

HELD = [cash(3_000), position(1)]
CONNECTION = Mock(venues=[])


@pytest.mark.parametrize(
    ("final", "unknown", "status"),
    [
        (3_000, None, "the health is above the level"),
        (2_700, None, "the health is above the level"),
        (500, None, "NOT CONFIRMED: keepers see a health of 1."),
        (150, None, "NOT PROTECTED: keepers see a health of 0."),
        (3_000, Missing.FINAL_STATE, "NOT CONFIRMED: the health that keepers see is unknown"),
        (3_000, Missing.PARAMETERS, "NOT CONFIRMED: unknown: changes of the margins (down)"),
        (150, Missing.COINS, "NOT CONFIRMED: unknown: bitcoin collateral (down)"),
    ],
)
def test_the_status_follows_the_final_blocks(monkeypatch, final, unknown, status):
    causes = {unknown: "down"} if unknown else {}
    inputs = statement_of(HELD, [cash(final), position(1)], version=4, unknown=causes)
    monkeypatch.setattr(protection, "read_statement", Mock(return_value=inputs))
    watch = Mock(liquidations={}, **{"check.return_value": ""})
    monkeypatch.setattr(protection, "AccountLiquidations", Mock(return_value=watch))
    step, lines = IntentStep("monitor", 0, "", {"duration_s": 0, "floor_ppm": 2 * USD}), []
    with suppress(RefusedError):
        protection.monitor(CONNECTION, read_step(step), lambda *line: lines.append(line))
    condition, detail = lines[0]
    assert detail.startswith(status)
    conditions = {"NOT CONFIRMED": "unconfirmed", "NOT PROTECTED": "unprotected"}
    assert condition == conditions.get(status.split(":")[0], "protected")


def test_a_frozen_endpoint_is_notified_once_even_after_another_warning(monkeypatch):
    times, bodies = [0], []
    frozen = statement_of(HELD)
    frozen.newest.heads[B] = Head(0, timestamp=0)
    clock = Mock(sleep=lambda _: times.append(times[-1] + 100))
    clock.unix = clock.unix_s = clock.monotonic = lambda: times[-1]
    watch = Mock(liquidations={}, **{"check.return_value": ""})
    for name, value in {
        "read_statement": Mock(side_effect=[UnreachableError("HTTP 503"), *[frozen] * 3]),
        "AccountLiquidations": Mock(return_value=watch),
        "CLOCK": clock,
        "POLL_S": 100,
        "time": clock,
    }.items():
        monkeypatch.setattr(protection, name, value)
    step = IntentStep("monitor", 0, "", {"duration_s": 300, "floor_ppm": 2 * USD})
    with pytest.raises(RefusedError, match="its endpoint lags"):
        protection.monitor(CONNECTION, read_step(step), Mock(), lambda _, body: bodies.append(body))
    assert ["lags" in body for body in bodies] == [False, True]
