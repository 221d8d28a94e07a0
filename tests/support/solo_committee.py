"""The committee of a campaign over its epochs: four operators, their group's keys, their votes.

council.seal(view, root) ─▶ seal of this epoch        council.votes(…) ─▶ finality certificate
rotation calls a ceremony ─▶ council.named(…) ─▶ CommitteeChange ─▶ every chain ─▶ succeed()
"""

from dataclasses import dataclass, field
from typing import Any

from coincurve import PrivateKey

from keeper.chain.index.observation import NextKey
from keeper.common.hashing import keccak
from keeper.settings.network import NetworkSpec
from keeper.snapshot.rotation import Rotation
from p2p.identity import peer_id_of
from p2p.types import block_digest
from tests.support.contracts import ETHER, World, address_of, compact, make_seal, vote_digest

SIZE, QUORUM, FAULTS = 4, 3, 1


def group_key(epoch: int) -> PrivateKey:
    """Return the key of an epoch's group: one stands for all shares."""
    return PrivateKey(keccak(b"group of epoch %d" % epoch))


def x_of(key: PrivateKey) -> int:
    """Return its x coordinate, as contracts know it."""
    return int.from_bytes(key.public_key.format()[1:], "big")


@dataclass
class Council:
    """See the module."""

    epoch: int = 1
    configs: dict[int, bytes] = field(default_factory=lambda: {1: keccak(b"config")})
    names: list[str] = field(
        default_factory=lambda: sorted(
            (f"operator {i}" for i in range(SIZE)), key=lambda who: address_of(World.key(who))
        )
    )

    @property
    def members(self) -> tuple[bytes, ...]:
        """Operators' addresses in order."""
        return tuple(address_of(World.key(name)) for name in self.names)

    def found(self, world: World) -> None:
        """Install the first epoch on a chain."""
        first = (1, x_of(group_key(1)), self.configs[1], list(self.members))
        world.call("Committee", "genesis", *first, sender="deployer")

    def bond(self, world: World) -> list[Any]:
        """Bond every member on the hub; return what it logs."""
        logs: list[Any] = []
        for name in self.names:
            peer = peer_id_of(world.actor(name).rjust(32, b"\1"))
            join = ("Bonds", "join", world.actor("admin"), peer)
            logs += world.call(*join, sender=name, value=2 * ETHER).logs
        return logs

    def seal(self, view: int, root: bytes) -> Any:
        """Return the seal of a view of this epoch."""
        return make_seal(group_key(self.epoch), self.epoch, view, root)

    def votes(self, epoch: int, view: int, root: bytes) -> tuple[Any, ...]:
        """Return what `finality_arguments` does for a view: a quorum's votes."""
        parent, body = keccak(b"parent"), keccak(b"body")
        block = block_digest(view - 1, parent, 7, body, root)
        digest = vote_digest(epoch, self.configs[epoch], 3, view, block)
        sigs = [compact(World.key(name), digest) for name in self.names[:QUORUM]]
        return (epoch, view, root, view - 1, parent, 7, body, 2**QUORUM - 1, sigs)

    def named(self, network: NetworkSpec, rotation: Rotation | None, tick: int) -> NextKey | None:
        """Return what members say of the next key once they have made it."""
        if rotation is None or not rotation.in_ceremony(tick):
            return None
        config = rotation.next_committee(network).config
        return NextKey(config, x_of(group_key(self.epoch + 1)))

    def succeed(self, config: bytes) -> None:
        """Begin the next epoch."""
        self.epoch += 1
        self.configs[self.epoch] = config
