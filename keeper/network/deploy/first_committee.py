"""Check a network's first committee against the bonds, and register its key.

The members generate the key in a ceremony (a distributed key generation), whose signed transcript
is its record. `Bonds` maps a keeper's address to (bond in wei, peer id), and `config` is the hash
that identifies a committee.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from itertools import islice, product
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import ConfigError, LocalError
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.committee import FIRST_EPOCH, committee_of
from keeper.network.deploy.contracts import install_committee
from keeper.network.deploy.deployer import SessionDeployer
from keeper.network.epoch.ceremony import terms_of
from keeper.network.posted_bonds import Bonds, posted_bonds
from keeper.settings.network import NetworkSpec
from keeper.transactions.sessions.session import Session
from p2p.frost.transcript import CeremonyTerms, Recovery
from p2p.identity import peer_id_text
from p2p.types import Committee, Member

MAX_RECORD_BYTES = 1 << 20
"""The record of a ceremony must fit into one answer between peers, which has this limit."""
MAX_ASSIGNMENTS = 4096
"""Any bond may claim any peer id, so this many assignments of operators to peers are tried."""


@dataclass(frozen=True, slots=True)
class FirstCommittee:
    """Bonded members and the x coordinate of their group key."""

    committee: Committee
    group_key: int
    bonds: Bonds

    def rows(self) -> Iterator[tuple[str, str]]:
        """Yield the values that the founder compares with the operators before registering."""
        yield "group key", f"0x{self.group_key:064x}"
        yield "config", "0x" + self.committee.config.hex()
        for seat, member in enumerate(self.committee.members):
            bond = Decimal(self.bonds[member.address][0]) / 10**18
            identity = f"{to_checksum_address(member.address)} {peer_id_text(member.peer_id)}"
            yield f"member {seat}", f"{identity}, bond {bond:f}"


async def active_bonds(session: Session, spec: NetworkSpec) -> Bonds:
    """Return the keepers whose bond is at stake at the hub's head."""
    return await session.read(spec.hub, partial(posted_bonds, spec=spec))


def read_record(spec: NetworkSpec, path: Path) -> tuple[CeremonyTerms, int]:
    """Return the terms and the group key of the first ceremony's record.

    Raises:
        ConfigError: the record is damaged, or of another network.
    """
    remedy = f"ask a member for keys/recovery-{FIRST_EPOCH}.bin of its home"
    try:
        with path.open("rb") as file:
            record = Recovery.decode(file.read(MAX_RECORD_BYTES))
        group_key = int.from_bytes(record.public_key().raw[1:], "big")
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"not a valid ceremony record: {error}", where=str(path), remedy=remedy
        ) from error
    terms = record.terms
    if (terms.network, terms.epoch) != (spec.id, FIRST_EPOCH):
        raise ConfigError(
            f"the record is of epoch {terms.epoch} of network 0x{terms.network.hex()}, "
            f"not of epoch {FIRST_EPOCH} of 0x{spec.id.hex()}",
            where=str(path),
            remedy=remedy,
        )
    if len(terms.hosts) < spec.committee_size:
        raise ConfigError(
            f"the record has {len(terms.hosts)} members, and the plan needs {spec.committee_size}",
            where=str(path),
        )
    return terms, group_key


async def from_record(session: Session, spec: NetworkSpec, path: Path) -> FirstCommittee:
    """Return the committee of a ceremony's record, which all of its members signed.

    Raises:
        ConfigError: the record is damaged, of another network, or has a member without a bond.
    """
    terms, group_key = read_record(spec, path)
    bonds = await active_bonds(session, spec)
    # `terms.hosts` are the members' peer ids. The record has no addresses, so the bonds give them.
    claims = [[Member(k, host) for k in bonds if bonds[k][1] == host] for host in terms.hosts]
    for host, claimants in zip(terms.hosts, claims, strict=True):
        if not claimants:
            raise ConfigError(
                f"member {peer_id_text(host)} has no active bond",
                where=str(path),
                remedy="its operator must post one: keeper network bond register",
            )
    for members in islice(product(*claims), MAX_ASSIGNMENTS):
        committee = committee_of(spec, FIRST_EPOCH, members, spec.rule_set)
        if terms_of(committee) == terms:
            return FirstCommittee(committee, group_key, bonds)
    raise ConfigError(
        "the members signed other operator addresses or parameters than the network has",
        where=str(path),
        remedy="check that every member's network.json is the file that the deployment wrote",
    )


async def register(
    session: Session, place: ChainId, spec: NetworkSpec, first: FirstCommittee, secret: bytes
) -> None:
    """Register the key on one chain, unless it is registered there already.

    Raises:
        LocalError: the chain has another first key.
    """
    chain, committee = spec.chain(place), first.committee
    data = encode_call("Committee", "group_key", FIRST_EPOCH)

    async def read(client: EvmChain) -> bytes:
        return await client.call(
            chain.contract("Committee") or b"", data, (await client.head()).ref
        )

    raw = await session.read(place, read)
    registered_key = int.from_bytes(raw, "big")
    if registered_key == first.group_key:
        return
    if registered_key:
        raise LocalError(
            f"chain {place} already has the first key 0x{registered_key:064x}",
            remedy="give the record of that key, or deploy a new network",
        )
    await install_committee(
        {place: SessionDeployer(session, place, secret)},
        [chain],
        epoch=FIRST_EPOCH,
        group_key=first.group_key,
        config=committee.config,
        members=[member.address for member in committee.members],
    )
