"""Encode and sign type 2 transactions (EIP-1559).

    0x02 ‖ rlp([chain, nonce, tip, max fee, gas, to, value, data, access list]) ─▶ keccak ─▶ v, r, s

The module encodes transactions itself, because importing a library for it would add a second to
every start. The key is in memory (`Signer`) or held by a signing service (`web3signer.py`).
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass

from keeper.chain.evm import rlp
from keeper.common.crypto import ecdsa
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, Wei
from keeper.settings.keys import address_of
from keeper.transactions.fees import FeeOffer

TYPE = b"\x02"


@dataclass(frozen=True, slots=True)
class UnsignedTransaction:
    """The fields of an unsigned type 2 transaction."""

    chain: ChainId
    nonce: int
    to: bytes
    data: bytes
    value: int
    gas: int
    offer: FeeOffer


class Sender(ABC):
    """An account that signs transactions, wherever its key is; its repr shows the address only."""

    def __init__(self, address: bytes) -> None:
        self.address = address

    def __repr__(self) -> str:
        return f"{type(self).__name__}(0x{self.address.hex()})"

    @property
    def last_error(self) -> str:
        """The error that prevents signing now, or an empty string."""
        return ""

    async def run(self) -> None:  # noqa: B027 - the default is to do nothing
        """Run background checks until cancelled; a key in memory needs none."""

    @abstractmethod
    async def signed(self, transaction: UnsignedTransaction) -> tuple[bytes, bytes]:
        """Return (transaction hash, raw transaction).

        Raises:
            RemoteFault: the signing service cannot sign now.
        """


class Signer(Sender):
    """A key in memory."""

    def __init__(self, key: bytes) -> None:
        super().__init__(address_of(key))
        self._key = key

    async def signed(self, transaction: UnsignedTransaction) -> tuple[bytes, bytes]:
        """Return (transaction hash, raw transaction)."""
        return self.sign(transaction)

    def sign(self, transaction: UnsignedTransaction) -> tuple[bytes, bytes]:
        """Return (transaction hash, raw transaction)."""
        return with_signature(transaction, ecdsa.sign(self._key, keccak(preimage(transaction))))

    def sign_text(self, text: str) -> bytes:
        """Return the EIP-191 signature of a text, which is never valid for a transaction."""
        return ecdsa.sign(self._key, keccak(text_preimage(text)))


def sender_of(key: bytes | Sender) -> Sender:
    """Return a signer for a private key, or the argument itself if it is already a signer."""
    return key if isinstance(key, Sender) else Signer(key)


def text_preimage(text: str) -> bytes:
    """Return the signing preimage of a text (EIP-191)."""
    encoded = text.encode()
    return f"\x19Ethereum Signed Message:\n{len(encoded)}".encode() + encoded


def preimage(transaction: UnsignedTransaction) -> bytes:
    """Return the signing preimage of a transaction."""
    return TYPE + rlp.encode(_fields(transaction))


def with_signature(transaction: UnsignedTransaction, signature: bytes) -> tuple[bytes, bytes]:
    """Return (hash, bytes) of a transaction with its signature r ‖ s ‖ v."""
    halves = (int.from_bytes(half, "big") for half in (signature[:32], signature[32:64]))
    signature_fields = (rlp.integer(number) for number in (signature[64] - 27, *halves))
    raw = TYPE + rlp.encode([*_fields(transaction), *signature_fields])
    return keccak(raw), raw


def unsigned_of(raw: bytes) -> UnsignedTransaction:
    """Return the fields of a signed type 2 transaction."""
    fields = [field for field in rlp.decode(raw[1:]) if isinstance(field, bytes)]
    chain, nonce, tip, max_fee, gas, _, value = map(int.from_bytes, fields[:7])
    offer = FeeOffer(Wei(tip), Wei(max_fee))
    return UnsignedTransaction(ChainId(chain), nonce, fields[5], fields[7], value, gas, offer)


def nonce_of(raw: bytes) -> int:
    """Return the nonce of a type 2 transaction."""
    return unsigned_of(raw).nonce


def call_of(raw: bytes) -> tuple[bytes, bytes]:
    """Return target and data of a type 2 transaction."""
    transaction = unsigned_of(raw)
    return transaction.to, transaction.data


def _fields(transaction: UnsignedTransaction) -> list[rlp.Item]:
    offer = transaction.offer
    numbers = (transaction.chain, transaction.nonce, offer.tip, offer.max_fee, transaction.gas)
    return [
        *(rlp.integer(number) for number in numbers),
        *(transaction.to, rlp.integer(transaction.value), transaction.data, []),
    ]
