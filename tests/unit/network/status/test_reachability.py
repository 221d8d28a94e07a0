"""Dial-back answers are compared with the announced address, and addresses are read as typed."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from keeper.common.errors import LocalError
from keeper.network.status import reachability
from keeper.network.status.reachability import Reach, ReachabilityMonitor, evaluate
from p2p.transport.dialback import DialBack
from p2p.transport.multiaddrs import public_address

OLD, NEW = "203.0.113.7", "203.0.113.8"
ANNOUNCED, MOVED = (f"/ip4/{host}/tcp/4001" for host in (OLD, NEW))


def judged(*answers):
    return evaluate(ANNOUNCED, [OLD], [DialBack(b"", *answer) for answer in answers])


@pytest.mark.parametrize(
    ("answers", "state", "confirmed"),
    [
        ((), Reach.UNKNOWN, ""),
        ((("2001:db8::1", True),), Reach.UNKNOWN, ""),
        (((NEW, True), (OLD, True)), Reach.REACHABLE, ""),
        (((OLD, False),), Reach.UNREACHABLE, ""),
        (((NEW, True), (OLD, False)), Reach.MOVED, ""),
        (((NEW, True), (NEW, True)), Reach.MOVED, MOVED),
    ],
)
def test_a_new_address_needs_two_peers_that_reached_it(answers, state, confirmed):
    result = judged(*answers)
    assert (result.state, result.confirmed) == (state, confirmed)


async def test_a_confirmed_address_is_announced_first_until_the_configured_one_works_again(
    monkeypatch, autojump_clock
):
    results = [judged((NEW, True), (NEW, True)), judged((OLD, True))]
    monkeypatch.setattr(reachability, "check", AsyncMock(side_effect=results))
    host = Mock(addresses=(ANNOUNCED,), peers=lambda: [Mock(connected=True)])
    host.announce.side_effect = lambda addresses: setattr(host, "addresses", addresses)
    with trio.move_on_after(reachability.FIRST_CHECK_S + 3 * reachability.RECHECK_S):
        await ReachabilityMonitor(host, (ANNOUNCED,)).run()
    announced = [one.args[0] for one in host.announce.call_args_list]
    assert announced == [(MOVED, ANNOUNCED), (ANNOUNCED,)]


@pytest.mark.parametrize(
    ("text", "address"),
    [
        (OLD, ANNOUNCED),
        (f" {ANNOUNCED}/p2p/x ", ANNOUNCED),
        ("keeper.example:14001", "/dns/keeper.example/tcp/14001"),
        ("2001:db8::1", "/ip6/2001:db8::1/tcp/4001"),
        ("[2001:db8::1]:5", "/ip6/2001:db8::1/tcp/5"),
    ],
)
def test_public_addresses(text, address):
    assert public_address(text, 4001) == address


@pytest.mark.parametrize(
    "text", ["::", "1.2.3", "a:b", "a:0", "a:70000", "http://a.example", "a b"]
)
def test_an_address_that_cannot_be_dialled_is_refused(text):
    with pytest.raises(LocalError, match="not an address that other keepers can dial"):
        public_address(text, 4001)
