"""Check that other keepers admit this one, and can dial it at the address that it announces."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

import structlog
import trio

from keeper.common.condition import Condition, Remedy, bad, ok
from keeper.common.formatting import count
from keeper.common.schedule import Schedule
from p2p.port import Network, PeerView, Role
from p2p.transport import dialback
from p2p.transport.dialback import DialBack, canonical_ip
from p2p.transport.host import Libp2pNetwork
from p2p.transport.multiaddrs import endpoint, resolve

log = structlog.get_logger(__name__)

PEERS_ASKED = 3
"""Peers asked to dial back. Two of them must agree before a new address is announced."""
CHECK_S, RECHECK_S, FIRST_CHECK_S = 300.0, 15.0, 2.0
"""Time between checks: normally, while a committee member has no link, and until a peer has
answered."""


class Reach(StrEnum):
    """The result of a dial-back. `MOVED`: peers reached this keeper only at another address."""

    UNKNOWN = "unknown"
    REACHABLE = "reachable"
    MOVED = "moved"
    UNREACHABLE = "unreachable"


@dataclass(frozen=True, slots=True)
class Reachability:
    """A result and its explanation. `confirmed` is a new address that two peers reached."""

    state: Reach
    text: str
    confirmed: str = ""


UNCHECKED = Reachability(Reach.UNKNOWN, "no peer has dialled back yet")


def evaluate(address: str, hosts: Sequence[str], answers: Sequence[DialBack]) -> Reachability:
    """Compare the peers' answers with an announced address, which resolves to `hosts`."""
    _, port = endpoint(address)
    families = {":" in host for host in hosts} or {False, True}
    usable = [answer for answer in answers if (":" in answer.host) in families]
    if not usable:
        other = Reachability(Reach.UNKNOWN, f"no peer is connected in the IP family of {address}")
        return other if answers else UNCHECKED
    if any(answer.reached and answer.host in hosts for answer in usable):
        return Reachability(Reach.REACHABLE, f"a peer reached this keeper at {address}")
    if reached := [answer.host for answer in usable if answer.reached]:
        host = max(reached, key=reached.count)
        new_address = f"/{'ip6' if ':' in host else 'ip4'}/{host}/tcp/{port}"
        text = f"this keeper announces {address}, but peers reach it at {new_address}"
        return Reachability(Reach.MOVED, text, new_address if reached.count(host) >= 2 else "")
    return Reachability(
        Reach.UNREACHABLE,
        f"peers see this keeper at {usable[0].host} and cannot dial port {port} there, so it"
        " depends on its own dials and on members that relay",
    )


async def check(network: Network, peers: Sequence[bytes], announced: Sequence[str]) -> Reachability:
    """Ask peers to dial back, and return the best result of any announced address."""
    results, answers = [], dict[int, list[DialBack]]()
    for address in announced:
        _, port = endpoint(address)
        if port not in answers:
            replies = [await dialback.ask(network, peer, port) for peer in peers[:PEERS_ASKED]]
            answers[port] = [reply for reply in replies if reply is not None]
        hosts = [canonical_ip(endpoint(resolved)[0]) for resolved in await resolve(address)]
        results.append(evaluate(address, hosts, answers[port]))
    order = (Reach.REACHABLE, Reach.MOVED, Reach.UNREACHABLE, Reach.UNKNOWN)
    return min(results, key=lambda result: order.index(result.state))


def admission_condition(peers: Sequence[PeerView]) -> Condition:
    """Return whether a keeper has turned this node away, while no member is connected."""
    refusing = sum(row.turned_away for row in peers)
    if not refusing or any(row.connected and row.role is Role.COMMITTEE for row in peers):
        return ok("turned_away")
    cause = (
        f"{count(refusing, 'keeper')} closed the connection after the handshake, because all places"
        " for peers without a final bond are taken, or because this peer is banned"
    )
    step = Remedy("Wait for a free place. A keeper with a final bond needs none:", "keeper status")
    return bad("turned_away", "", cause, step)


class ReachabilityMonitor:
    """Repeats the check in a running node, and announces a confirmed new address as well."""

    def __init__(self, host: Libp2pNetwork, announced: tuple[str, ...]) -> None:
        self._host, self._announced = host, announced
        self.result = UNCHECKED

    async def run(self) -> None:
        """Check until cancelled; return at once if no address is announced."""
        checks = Schedule()
        while self._announced:
            await trio.sleep(FIRST_CHECK_S if checks.idle_s == math.inf else RECHECK_S)
            keepers = [row for row in self._host.peers() if row.role is not Role.FOLLOWER]
            linked = [row.peer for row in keepers if row.connected]
            missing = any(row.role is Role.COMMITTEE and not row.connected for row in keepers)
            unsettled = missing or self.result.state is not Reach.REACHABLE
            if linked and (unsettled or checks.is_due(CHECK_S)):
                checks.start()
                self._apply(await check(self._host, linked, self._announced))

    def _apply(self, result: Reachability) -> None:
        if result.state is not self.result.state:
            log.info("reachability", state=result.state.value, detail=result.text)
        self.result = result
        addresses = (result.confirmed, *self._announced) if result.confirmed else self._announced
        if (
            result.confirmed or result.state is Reach.REACHABLE
        ) and addresses != self._host.addresses:
            self._host.announce(addresses)
