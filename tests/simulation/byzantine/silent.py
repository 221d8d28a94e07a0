"""A Byzantine member that receives messages but sends none."""

from p2p.types import Message
from tests.support.consensus.cluster import Keeper


class Silent(Keeper):
    """Looks like a crashed member to the others."""

    def send(self, to: int | None, message: Message) -> None:
        pass
