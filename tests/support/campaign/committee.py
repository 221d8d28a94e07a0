"""The committee of a campaign over its epochs: the operators, the group keys, and the votes.

council.seal(view, root) ─▶ seal of this epoch        council.votes(…) ─▶ finality certificate
rotation calls a ceremony ─▶ council.named(…) ─▶ CommitteeChange ─▶ every chain ─▶ succeed()
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from coincurve import PrivateKey

from keeper.chain.index.observation import NextKey
from keeper.common.hashing import keccak
from keeper.settings.network import NetworkSpec
from keeper.snapshot.committee.rotation import Rotation
from p2p.consensus.quorum import quorum
from p2p.identity import peer_id_of
from p2p.types import block_digest
from tests.support.contracts import ETHER, ContractEnv, address_of, compact, make_seal, vote_digest

FOUNDERS = sorted(
    (f"operator {i}" for i in range(4)), key=lambda who: address_of(ContractEnv.key(who))
)
FOUNDER_BOND = 500 * ETHER


@cache
def group_key(epoch: int) -> PrivateKey:
    """Return the key of an epoch's group: one stands for all shares."""
    return PrivateKey(keccak(b"group of epoch %d" % epoch))


def x_of(key: PrivateKey) -> int:
    """Return its x coordinate, as contracts know it."""
    return int.from_bytes(key.public_key.format()[1:], "big")


@dataclass
class SoloCommittee:
    epoch: int = 1
    configs: dict[int, bytes] = field(default_factory=lambda: {1: keccak(b"config")})
    rosters: dict[int, list[str]] = field(default_factory=lambda: {1: FOUNDERS})
    bonded: dict[bytes, str] = field(default_factory=dict)
    """Address → name of every keeper that has posted a bond."""

    @property
    def names(self) -> list[str]:
        """The current members in order."""
        return self.rosters[self.epoch]

    @property
    def members(self) -> tuple[bytes, ...]:
        """Operators' addresses in order."""
        return tuple(address_of(ContractEnv.key(name)) for name in self.names)

    def found(self, env: ContractEnv) -> None:
        """Install the first epoch on a chain."""
        first = (1, x_of(group_key(1)), self.configs[1], list(self.members))
        env.call("Committee", "genesis", *first, sender="deployer")

    def bond(self, env: ContractEnv, wei: int = FOUNDER_BOND) -> list[Any]:
        """Bond every founder on the hub; return the logs."""
        return [log for name in self.names for log in self.join(env, name, wei)]

    def join(self, env: ContractEnv, name: str, wei: int) -> Any:
        """Bond one keeper on the hub; return the logs."""
        self.bonded[env.actor(name)] = name
        peer = peer_id_of(env.actor(name).rjust(32, b"\1"))
        return env.call("Bonds", "join", env.actor("admin"), peer, sender=name, value=wei).logs

    def seal(self, view: int, root: bytes) -> Any:
        return make_seal(group_key(self.epoch), self.epoch, view, root)

    def votes(self, epoch: int, view: int, root: bytes) -> tuple[Any, ...]:
        """Return a quorum's votes for a view, in the format of `finality_arguments`."""
        parent, body = keccak(b"parent"), keccak(b"body")
        block = block_digest(view - 1, parent, 7, body, root)
        digest = vote_digest(epoch, self.configs[epoch], 3, view, block)
        names = self.rosters[epoch]
        sigs = [compact(ContractEnv.key(name), digest) for name in names[: quorum(len(names))]]
        return (epoch, view, root, view - 1, parent, 7, body, 2 ** len(sigs) - 1, sigs)

    def named(self, network: NetworkSpec, rotation: Rotation | None, tick: int) -> NextKey | None:
        """Return the members' report of the next key, once they have generated it."""
        if rotation is None or not rotation.in_ceremony(tick):
            return None
        config = rotation.next_committee(network).config
        return NextKey(config, x_of(group_key(self.epoch + 1)))

    def succeed(self, config: bytes, members: Sequence[bytes]) -> None:
        """Begin the next epoch."""
        self.epoch += 1
        self.configs[self.epoch] = config
        self.rosters[self.epoch] = [self.bonded[member] for member in members]
