"""A committee with the results of its ceremonies, and peers that answer with chosen records."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import trio

from keeper.contracts.records.committee import committee_of
from keeper.network.epoch.ceremony import GeneratedKey, terms_of
from keeper.settings.keys import Keys
from p2p.types import Member
from tests.support.models.clearing import NETWORK
from tests.support.signing.ceremony import Ceremonies


class KeyedCommittee:
    """Four members. `keys` are those of the first."""

    def __init__(self, epoch: int = 1, seed: int = 0) -> None:
        self._seed, self._ceremonies = seed, 0
        net = Ceremonies(3, 4, seed)
        self.keys = Keys(b"\1" * 32, net.seeds[0].reveal())
        addresses = self.keys.address, *(bytes([number]) * 20 for number in range(2, 5))
        members = tuple(map(Member, addresses, net.terms.hosts, strict=False))
        self.committee = committee_of(NETWORK, epoch, members, NETWORK.rule_set)
        self.answers: dict[bytes, bytes] = {}
        """Each linked peer's answer to a request for a record."""
        self.requests = 0
        self.handler: Any = None

    def ceremony(self, old: list[GeneratedKey] | None = None) -> list[GeneratedKey]:
        """Generate a key, or reshare one. Return each member's result."""
        self._ceremonies += 1
        shares = [share for share, _ in old or ()]
        dealers = (0, 1, 2) if old else ()
        number = self._ceremonies
        net = Ceremonies(3, 4, self._seed, old=shares, dealers=dealers, hello_number=number)
        net.seed += 1_000 * self._ceremonies  # the same hosts draw other secrets
        terms = terms_of(self.committee)
        net.agree_on(replace(terms, old=shares[0].group if old else None, dealers=dealers))
        return [(share, net.recovery()) for share in net.run().shares()]

    def link(self, seat: int, generated: list[GeneratedKey]) -> None:
        """Link a member that has the record of a ceremony."""
        self.answers[self.committee.members[seat].peer_id] = generated[0][1].encode()

    def peers(self) -> list[Any]:
        return [SimpleNamespace(peer=peer, connected=True) for peer in self.answers]

    def serve(self, _protocol: str, handler: Any) -> None:
        self.handler = handler

    async def request(self, peer: bytes, _protocol: str, _frame: bytes) -> bytes:
        await trio.lowlevel.checkpoint()
        self.requests += 1
        return self.answers[peer]
