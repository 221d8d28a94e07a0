"""A bug in one component is reported and does not end the others."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from keeper.common.errors import StoreBlockedError
from keeper.node.monitoring.restarts import RESTART_S, Restarter
from tests.support.conditions import alerts, health


async def test_a_component_is_restarted_unless_the_disk_is_full(autojump_clock):
    run, rebuild = AsyncMock(side_effect=[KeyError("bug"), StoreBlockedError("full")]), Mock()
    with pytest.raises((StoreBlockedError, ExceptionGroup)) as caught:
        await Restarter().run("hedger", run, rebuild)
    assert "full" in repr(caught.value)
    assert (trio.current_time(), rebuild.call_count) == (RESTART_S, 1)


async def test_components_with_one_name_may_fail_together(autojump_clock):
    restarter = Restarter()
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            run = AsyncMock(side_effect=[KeyError("bug"), None])
            nursery.start_soon(restarter.run, "light client", run)
        await trio.sleep(1)
        (alert,) = alerts(restarter)
        assert alert.cause == "the light client failed and is retried: KeyError('bug')"
        assert health(restarter).reasons == (("component", alert.cause),)
    assert restarter.failures() == {}


async def test_only_a_local_error_reaches_the_sender_of_an_event():
    restarter = Restarter()
    restarter.call("auction", {}.__getitem__, "view")
    assert list(restarter.failures()) == ["auction"]
    with pytest.raises(StoreBlockedError):
        restarter.call("auction", Mock(side_effect=StoreBlockedError("full")), "view")
