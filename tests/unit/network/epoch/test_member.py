"""A member keeps voting while one of its duties fails."""

from enum import EnumType
from functools import partial
from unittest.mock import AsyncMock, Mock

import trio

from keeper.network.epoch import member
from keeper.node.monitoring.restarts import RESTART_S, Restarter


async def test_a_failing_duty_is_restarted_and_consensus_continues(monkeypatch, autojump_clock):
    def component(*_, **__):
        return Mock(run=trio.sleep_forever, cancel_when_left_behind=AsyncMock())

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

    work._on_final(Mock())
    assert work.auction.on_final.called
    assert await work.run()
    assert work.due_calls.run.call_count == 2
    assert work.hedger is not failed_hedger
