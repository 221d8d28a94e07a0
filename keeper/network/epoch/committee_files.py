"""The files that operators exchange before a committee's key generation: cards and the plan.

    Card   one operator's address and peer id, signed by both keys to bind them together
    Plan   all cards in member order, network, epoch, parameters ──▶ config, `p2p.types.Committee`

A plan is the committee file. It contains no secret. Operators compare its config hash out of band.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coincurve import PrivateKey, PublicKey
from eth_utils.address import to_checksum_address

from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.hex_input import read_bytes
from keeper.common.storage.files import read_json
from keeper.settings.keys import Keys
from p2p import identity
from p2p.frost.keys import GroupKey
from p2p.frost.suite import TAPROOT_SUITE
from p2p.frost.transcript import CeremonyTerms
from p2p.types import Committee, Member

_DOMAIN = b"flowkeeper/committee/card/1"
LOST_IDENTITY_REMEDY = (
    "restore a backup of the home that posted the bond; without one, run `keeper network bond"
    " leave`, and join with a new operator key"
)


def digest_of(text: str, source: str) -> bytes:
    """Parse 0x-prefixed hex into 32 bytes.

    Raises:
        ConfigError: it is not 32 bytes of hex.
    """
    try:
        return read_bytes(text, 32)
    except ValueError as error:
        raise ConfigError(str(error), where=source) from None


@dataclass(frozen=True, slots=True)
class Card:
    """One operator's signed identity and network address.

    Args:
        network: the network's id.
        address: the operator's Ethereum address.
        peer_id, listen: the keeper's libp2p id and multiaddress.
        by_operator, by_identity: the signatures of the Ethereum key and of the libp2p key.
    """

    network: bytes
    address: bytes
    peer_id: bytes
    listen: str
    by_operator: bytes
    by_identity: bytes

    @classmethod
    def make(cls, network: bytes, keys: Keys, listen: str) -> Card:
        """Sign a card with both keys."""
        digest = _preimage(network, keys.address, keys.peer_id, listen)
        return cls(
            network,
            keys.address,
            keys.peer_id,
            listen,
            PrivateKey(keys.operator).sign_recoverable(digest, hasher=None),
            identity.sign(keys.identity, digest),
        )

    @property
    def dial_address(self) -> str:
        """The multiaddress with its peer."""
        return f"{self.listen}/p2p/{identity.peer_id_text(self.peer_id)}"

    @property
    def has_valid_signatures(self) -> bool:
        """Whether both keys signed it."""
        digest = _preimage(self.network, self.address, self.peer_id, self.listen)
        try:
            public = PublicKey.from_signature_and_message(self.by_operator, digest, hasher=None)
        except ValueError:
            return False
        signer = keccak(public.format(compressed=False)[1:])[12:]
        return signer == self.address and identity.is_signed_by(
            self.peer_id, digest, self.by_identity
        )

    def to_json(self) -> str:
        """Return the text of a card file."""
        return json.dumps(self.fields(), indent=1) + "\n"

    def fields(self) -> dict[str, str]:
        """Return the fields of a card file."""
        return {
            "network": "0x" + self.network.hex(),
            "address": to_checksum_address(self.address),
            "peer": identity.peer_id_text(self.peer_id),
            "listen": self.listen,
            "by_operator": "0x" + self.by_operator.hex(),
            "by_identity": "0x" + self.by_identity.hex(),
        }

    @classmethod
    def load(cls, path: Path) -> Card:
        """Read and check a card file. Raises ConfigError."""
        return cls.of(read_json(path), str(path))

    @classmethod
    def of(cls, fields: Any, source: str) -> Card:
        """Return the card of its fields. Raises ConfigError."""
        try:
            card = cls(
                read_bytes(fields["network"], 32),
                read_bytes(fields["address"], 20),
                identity.peer_id_from_text(fields["peer"]),
                str(fields["listen"]),
                read_bytes(fields["by_operator"], 65),
                read_bytes(fields["by_identity"], 64),
            )
        except (KeyError, TypeError, ValueError) as error:
            raise ConfigError(f"not a valid member card: {error}", where=source) from error
        if not card.has_valid_signatures:
            raise ConfigError(
                "the card is not signed by its operator and its peer",
                where=source,
                remedy="ask its operator for a new card from: keeper network committee card",
            )
        return card


def _preimage(network: bytes, address: bytes, peer: bytes, listen: str) -> bytes:
    return keccak(_DOMAIN + network + address + peer + listen.encode())


@dataclass(frozen=True, slots=True)
class CeremonyPlan:
    """The members that will hold the key of an epoch."""

    network: bytes
    epoch: int
    parameters: bytes
    cards: tuple[Card, ...]

    def __post_init__(self) -> None:
        if self.epoch < 1:
            raise ConfigError(f"epoch {self.epoch} is below 1", where="--epoch")
        if any(card.network != self.network for card in self.cards):
            raise ConfigError(
                "a card belongs to another network",
                remedy="ask its operator for a card for this network",
            )
        for name, values in (
            ("operator", [card.address for card in self.cards]),
            ("peer", [card.peer_id for card in self.cards]),
        ):
            if not values or len(set(values)) != len(values):
                raise ConfigError(f"every member needs its own {name}")

    @property
    def committee(self) -> Committee:
        """The committee as consensus uses it."""
        members = tuple(Member(card.address, card.peer_id) for card in self.cards)
        return Committee(self.network, self.epoch, members, self.parameters)

    @property
    def config(self) -> bytes:
        """The hash every operator signs."""
        return self.committee.config

    def terms(self, old: GroupKey | None = None, dealers: tuple[int, ...] = ()) -> CeremonyTerms:
        """Return the ceremony's terms: a new key, or new shares of the key `old`.

        `dealers` are the indexes of the members that reshare their shares of the old key.
        """
        hosts = tuple(card.peer_id for card in self.cards)
        context = (self.network, self.epoch, self.config)
        try:
            return CeremonyTerms(
                TAPROOT_SUITE, self.committee.quorum, hosts, *context, old, dealers
            )
        except ValueError as error:
            raise ConfigError(str(error), where="--dealers") from error

    def seat_of(self, keys: Keys) -> int:
        """Return this operator's member index. Raises ConfigError."""
        for index, card in enumerate(self.cards):
            if (card.address, card.peer_id) == (keys.address, keys.peer_id):
                return index
        raise ConfigError(
            "this keeper is not in the committee file",
            where=to_checksum_address(keys.address),
            remedy="give your card to the operator who creates the file: keeper network"
            " committee card",
        )

    def name_of(self, member: int) -> str:
        """Return a member's name for messages."""
        card = self.cards[member]
        peer = identity.peer_id_text(card.peer_id)
        return f"member {member} ({to_checksum_address(card.address)}, {peer})"

    def to_json(self) -> str:
        """Return the text of a committee file."""
        value = {
            "version": 1,
            "network": "0x" + self.network.hex(),
            "epoch": self.epoch,
            "parameters": "0x" + self.parameters.hex(),
            "config": "0x" + self.config.hex(),
            "members": [card.fields() for card in self.cards],
        }
        return json.dumps(value, indent=1) + "\n"

    @classmethod
    def load(cls, path: Path) -> CeremonyPlan:
        """Read and check a committee file. Raises ConfigError."""
        raw = read_json(path)
        try:
            plan = cls(
                digest_of(raw["network"], str(path)),
                int(raw["epoch"]),
                digest_of(raw["parameters"], str(path)),
                tuple(Card.of(member, str(path)) for member in raw["members"]),
            )
            config = digest_of(raw["config"], str(path))
        except (KeyError, TypeError, ValueError) as error:
            raise ConfigError(f"not a committee file: {error}", where=str(path)) from error
        if config != plan.config:
            raise ConfigError("the config hash does not match the members", where=str(path))
        return plan
