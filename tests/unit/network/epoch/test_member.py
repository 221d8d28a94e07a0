"""A member keeps voting while one of its duties fails, and reports its open work."""

from dataclasses import replace
from enum import EnumType
from functools import partial
from unittest.mock import AsyncMock, MagicMock, Mock

import trio

from keeper.network.epoch import member
from keeper.node.monitoring.restarts import RESTART_S, Restarter
from keeper.snapshot.types import NO_BOOK
from tests.support.models.clearing import ETH, UNIT, USD, A, B, ClearingEnv, trader


async def test_a_failing_duty_is_restarted_and_consensus_continues(monkeypatch, autojump_clock):
    def component(*_, **__):
        return MagicMock(run=trio.sleep_forever, cancel_when_left_behind=AsyncMock())

    for name, value in vars(member).copy().items():
        module = value.__module__ if callable(value) else ""
        imported = module.startswith(("keeper.", "p2p.", "policies.")) and module != member.__name__
        if imported and not isinstance(value, EnumType):
            monkeypatch.setattr(member, name, component)
    parts = Mock(restarter=Restarter(), **{"network.has_bitcoin_chain": False})
    config, share = Mock(mode_of=lambda _: "live"), Mock(**{"group.x_only": b""})
    work = member.MemberWork(parts, config, Mock(members=()), share, Mock(), Mock())
    work.session.run = partial(trio.sleep, 1.5 * RESTART_S)
    work.due_calls.run = AsyncMock(side_effect=KeyError("bug"))
    work.due_calls.on_final.side_effect = KeyError("bug")
    failed_hedger = work.hedger
    failed_hedger.run = AsyncMock(side_effect=KeyError("bug"))

    for listener in work.session.on_final:
        listener(Mock())
    assert work.auction.on_final.called
    assert await work.run()
    assert work.due_calls.run.call_count == 2
    assert work.hedger is not failed_hedger


def test_a_fetched_state_does_not_hide_unhealthy_and_unsettled_accounts(monkeypatch):
    env = ClearingEnv(rules=member.rules())
    env.deposit(trader(1), A, 100 * USD)
    env.chains[B].set_position(trader(1), ETH, 4 * UNIT, -env.value(ETH, 4 * UNIT))
    env.chains[B].add_realised(trader(1), -USD)
    real = ("keeper.common.", "keeper.contracts.", "keeper.snapshot.")
    for name, value in vars(member).copy().items():
        module = value.__module__ if callable(value) and name != "FinalViewStatus" else ""
        if module.startswith(("keeper.", "p2p.")) and not module.startswith(
            (*real, member.__name__)
        ):
            answers = {"return_value.json": dict, "return_value.status": dict}
            monkeypatch.setattr(member, name, MagicMock(**answers))
    parts, share = Mock(network=env.network), Mock(**{"group.x_only": b""})
    work = member.MemberWork(parts, Mock(), Mock(members=()), share, Mock(), Mock())
    work.session.setting = env.setting
    for snapshot in (env.view(), replace(env.view(), book=NO_BOOK, cache=None)):
        for listener in work.session.on_final:
            listener(snapshot)
        work.snapshots.newest = snapshot
        assert (work.status()["unhealthy"], work.status()["unsettled"]) == (1, 1)
