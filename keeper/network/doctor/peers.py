"""Check that keepers on other machines can connect, by having a bootstrap keeper dial back."""

import os
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import trio

from keeper.common.errors import LocalError
from keeper.network.status.reachability import UNCHECKED, Reach, Reachability, check
from keeper.node.doctor.finding import Finding, failure, ok, warning
from keeper.settings.config import Config
from p2p.transport.hardening import check_port
from p2p.transport.host import Libp2pNetwork
from p2p.transport.multiaddrs import endpoint, is_loopback

CONNECT_TIMEOUT_S = 10.0
"""Time to connect to a bootstrap keeper: a name lookup and a few dials."""
_REMEDIES = {
    Reach.UNKNOWN: "start another keeper, and name it in p2p.bootstrap",
    # MOVED: peers reached this keeper only at an address that it does not announce.
    Reach.MOVED: "set p2p.announce to the new address, or to a DNS name that follows it",
    Reach.UNREACHABLE: "open the port in the firewall, or forward it at the router",
}


def loopback(settings: Config) -> Iterator[Finding]:
    """Yield a finding if the keeper listens on loopback although its network is not local."""
    try:
        if settings.standalone or not is_loopback(settings.p2p.listen):
            return
        remote = not all(map(is_loopback, settings.p2p.bootstrap))
    except LocalError:
        return  # the checks of the port and of the bootstrap addresses report this
    hosts = {urlsplit(url).hostname for urls in settings.endpoints.values() for url in urls}
    local = (None, "localhost", "::1")
    if remote or any(host not in local and not str(host).startswith("127.") for host in hosts):
        yield failure(
            "p2p_address",
            f"the keeper listens on {settings.p2p.listen}, which other machines cannot reach",
            'set p2p.listen = "/ip4/0.0.0.0/tcp/4001", and p2p.announce to its public address',
        )


async def dial_back(settings: Config, status: Any) -> list[Finding]:
    """Return the result of a dial-back; `status` is that of the running node, or None."""
    if not settings.p2p.announce:
        return []
    if isinstance(status, dict) and isinstance(known := status.get("reachability"), dict):
        result = Reachability(Reach(known["state"]), known["text"])
    elif status is None and settings.p2p.bootstrap:
        try:
            result = await _request_dial_back(settings)
        except LocalError as error:
            result = Reachability(Reach.UNKNOWN, error.what)
    else:
        result = UNCHECKED
    if result.state is Reach.REACHABLE:
        return [ok("dial_back", result.text)]
    return [warning("dial_back", result.text, _REMEDIES[result.state])]


async def _request_dial_back(settings: Config) -> Reachability:
    """Listen on the node's port under a temporary identity, and ask the bootstrap keepers."""
    host = Libp2pNetwork(os.urandom(32), settings.p2p.listen, settings.p2p.bootstrap)
    peers = host.address_book.bootstrap()
    check_port(*endpoint(settings.p2p.listen))
    async with trio.open_nursery() as nursery:
        await nursery.start(host.run)
        with trio.move_on_after(CONNECT_TIMEOUT_S):
            while not any(map(host.is_linked, peers)):  # noqa: ASYNC110 any of several links
                await trio.sleep(0.1)
        linked = [peer for peer in peers if host.is_linked(peer)]
        result = await check(host, linked, settings.p2p.announce)
        nursery.cancel_scope.cancel()
    return result
