"""Run one member's key generation `Ceremony` over a network until it completes or fails.

    inbox ─ frames of the ceremony's channel ─▶ Ceremony ─▶ broadcast
    on_wait(peers)   called whenever the set of awaited peers changes

Used by the `keeper network committee` command, where nothing else shares the network. `terms.hosts`
are the members' peer ids, and a frame's first byte names its channel.
"""

import math
from collections.abc import Callable, Sequence

import trio

from keeper.common.errors import RemoteFault
from keeper.common.timing.clock import CLOCK
from p2p.frost.ceremony import Broadcast, Ceremony, Completed, Effect, Failed
from p2p.frost.transcript import CeremonyMessage
from p2p.port import Network, StreamProtocol
from p2p.scoring import ACCEPT, Reject
from p2p.service import Channel

_PREFIX = bytes((Channel.CEREMONY,))


async def run_ceremony(
    ceremony: Ceremony, network: Network, on_wait: Callable[[Sequence[bytes]], None]
) -> Completed | Failed:
    """Return the outcome once this member no longer needs to resend its messages."""
    hosts = ceremony.terms.hosts
    awaited: tuple[int, ...] = ()

    def perform(effects: tuple[Effect, ...]) -> None:
        for effect in effects:
            if isinstance(effect, Broadcast):
                network.broadcast(_PREFIX + effect.message.encode())

    perform(ceremony.start(CLOCK.now()))
    while ceremony.deadline is not None:
        if ceremony.missing != awaited and ceremony.outcome is None:
            awaited = ceremony.missing
            on_wait([hosts[i] for i in awaited])
        with trio.move_on_at(ceremony.deadline or math.inf) as scope:
            item = await network.inbox.receive()
            if item.protocol != StreamProtocol.CONSENSUS or item.frame[:1] != _PREFIX:
                continue
            if item.peer not in hosts:
                continue
            try:
                message = CeremonyMessage.decode(item.frame[1:])
            except RemoteFault as fault:
                network.report(item.peer, Reject(fault.reason))
                continue
            network.report(item.peer, ACCEPT)
            perform(ceremony.receive(hosts.index(item.peer), message))
        if scope.cancelled_caught:
            perform(ceremony.tick(CLOCK.now()))
    assert ceremony.outcome is not None
    return ceremony.outcome
