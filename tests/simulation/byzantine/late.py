"""A Byzantine member that sends correct messages too late."""

from functools import partial

from p2p.types import Message
from tests.support.consensus.cluster import Keeper


class Late(Keeper):
    """Delays each message by up to several views, differently for each recipient."""

    def send(self, to: int | None, message: Message) -> None:
        cluster = self.cluster
        cluster.auditor.hear(message)
        for member in range(cluster.committee.size) if to is None else (to,):
            if member != self.index:
                when = cluster.now + cluster.random.uniform(0.1, 1.5)
                cluster.at(when, partial(cluster.carry, self.index, member, message))
