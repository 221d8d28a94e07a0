"""The venue manager starts only the liquidators that are wanted, and contains their failures."""

import pytest
import trio

from keeper.chain.simulated import SimulatedChain
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.liquidator import manager
from keeper.settings import config, template
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode
from keeper.venues.deployments import section_of
from tests.support.conditions import health

CHAIN = ChainId(8453)


def manager_of(home, extra):
    text = template.render(
        mode="shadow", password_file="", p2p_port=1, bootstrap=(), http_port=2,
        endpoints={CHAIN: ("http://127.0.0.1:9",)},
    )  # fmt: skip
    rows = [f"{k} = {template.value_text(v)}" for k, v in section_of("aave_v3@base").items()]
    (home / "keeper.toml").write_text("\n".join([text, "[venues.one]", *rows, extra]))
    store, chains = Store(":memory:"), {CHAIN: SimulatedChain(CHAIN)}
    executor = Executor(TransactionLedger(store), chains, Mode.SHADOW, {})
    return manager.VenueManager(
        config.load(home), chains, store, executor, bytes(20), lambda _: None, Metrics()
    )


@pytest.fixture
def opened(monkeypatch):
    attempts = []

    async def open_venue(spec, chain, keeper):
        attempts.append(spec.name)
        raise OverflowError("int too big to convert")

    monkeypatch.setattr(manager, "open_venue", open_venue)
    return attempts


@pytest.mark.parametrize("extra", ["liquidate = false", '[modes]\nliquidation = "off"'])
async def test_a_venue_without_a_liquidator_is_never_read(tmp_path, opened, extra, autojump_clock):
    venues = manager_of(tmp_path, extra)
    with trio.move_on_after(600):
        await venues.run()
    assert (opened, venues.status(), list(venues.conditions())) == ([], [], [])


async def test_an_unexpected_error_is_shown_and_retried(tmp_path, opened, autojump_clock):
    venues = manager_of(tmp_path, "")
    assert health(venues).reasons == (
        ("starting", "the liquidator of one has not examined a block yet"),
    )
    with trio.move_on_after(600):
        await venues.run()
    assert 5 < len(opened) < 20
    assert [code for code, _ in health(venues).reasons] == ["venue"]
    assert "OverflowError: int too big" in venues.status()[0]["trouble"]
