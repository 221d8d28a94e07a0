"""Lenders join and leave at the positions and prices of one moment, at 16 minutes to finality."""

from types import SimpleNamespace

import pytest

from keeper.contracts.records.ledger import decode
from keeper.snapshot.clearing.pools.share_price import MAX_SAMPLES, sampled
from keeper.snapshot.decisions import AgreedPrice
from tests.support.campaign.economy import FAST_S, HUB, LARGE, SLOW_S, Economy, played_once
from tests.support.contracts import ETH_USD

FEES = 200
"""No lender of a tenth of the pool earns more dollars than this from fees here."""


@played_once
def with_long() -> Economy:
    net = Economy()
    net.lend(LARGE, "leaver", 90_000)
    net.lend(LARGE, "stayer", 910_000)
    net.wait(4)
    net.enter((LARGE, "trader", 800_000))
    net.wait()
    return net


def close_then_move(net: Economy, move: float) -> None:
    """Close the position, move the price, and decide a view whose final block precedes both."""
    net.let_pass(20)
    net.close(LARGE, "trader")
    net.let_pass(20)
    net.price *= 1 + move
    net.let_pass(600)
    net.let_pass(SLOW_S - 615)
    net.wait(3)


@pytest.mark.parametrize(("periods", "move"), [(0, -0.08), (1, -0.08), (1, 0.08)])
def test_a_leaver_gets_nothing_from_a_move_after_the_close(periods, move):
    net = with_long()
    net.leave(LARGE, "leaver")
    net.wait(periods)
    close_then_move(net, move)
    assert 0 < net.tokens(net.id("leaver")) - 90_000 - 0 < FEES
    assert not decode(net.snapshot.state.rules["transfer"]).pool_shares[LARGE + 1].prices


def test_a_new_lender_gets_nothing_from_a_move_after_the_close():
    net = with_long()
    net.lend(LARGE, "joiner", 100_000)
    net.wait()
    close_then_move(net, 0.08)
    net.leave(LARGE, "joiner")
    net.wait(4)
    assert net.tokens(net.id("joiner")) - 100_000 == pytest.approx(0, abs=FEES)


def move_soon(net: Economy, move: float) -> None:
    net.let_pass(20)
    net.let_pass(20)
    net.price *= 1 + move
    net.let_pass(20)
    net.let_pass(SLOW_S - 35)
    net.wait(3)


def test_a_leaver_cannot_avoid_the_feeds_next_price():
    net = with_long()
    net.lend(LARGE, "joiner", 100)  # the ledger keeps prices from before the leaver's request
    net.wait()
    net.leave(LARGE, "leaver")
    move_soon(net, 0.02)
    assert net.tokens(net.id("leaver")) == pytest.approx(90_000 - 0.09 * 16_000, abs=FEES)


def test_a_lender_who_funds_its_request_late_on_a_fast_chain_cannot_buy_before_the_next_price():
    net = with_long()
    net.chains[HUB].final_s = FAST_S
    net.must(LARGE, "House", "lend", 0, 100_000 * 10**6, sender="joiner")
    net.let_pass(5)
    net.let_pass(SLOW_S - 20)
    net.put("joiner", 100_000)
    net.let_pass(25)
    move_soon(net, -0.02)
    assert not net.tokens(net.id("joiner"))
    net.leave(LARGE, "joiner")
    net.wait(4)
    assert net.tokens(net.id("joiner")) == pytest.approx(100_000, abs=FEES)


def test_the_history_stays_bounded_in_a_finality_stall_and_keeps_the_final_blocks_price():
    history = {}
    for now in range(0, 86_400, 20):
        view = SimpleNamespace(
            now_ms=1_000 * now,
            cut={1: SimpleNamespace(timestamp=0)},
            prices={ETH_USD: AgreedPrice(ETH_USD, 7 + now, stale=False)},
            is_disputed=lambda _: False,
            network=SimpleNamespace(chains=()),
            parameters=SimpleNamespace(margin=SimpleNamespace(market_of={})),
            faults=0,
        )
        history = sampled(view, 1, history)
        assert len(history[ETH_USD]) <= MAX_SAMPLES
    assert history[ETH_USD][0] == (0, 7)
