"""What can spend: an account and the type 2 transaction it signs (EIP-1559).

    0x02 ‖ rlp([chain, nonce, tip, max fee, gas, to, value, data, access list]) ─▶ keccak ─▶ v, r, s

Nothing here knows when to sign, only how. Libraries that do the same take a second of every start.
The key is in memory (`Signer`), or with a service that signs (`web3signer.py`).
"""

from dataclasses import dataclass

from keeper.chain.evm import rlp
from keeper.common import ecdsa
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.settings.keys import address_of
from keeper.transactions.fees import FeeOffer

TYPE = b"\x02"


@dataclass(frozen=True, slots=True)
class Envelope:
    """Everything a type 2 transaction says, but for the signature."""

    chain: ChainId
    nonce: int
    to: bytes
    data: bytes
    value: int
    gas: int
    offer: FeeOffer


class Sender:
    """An account that signs transactions, wherever its key is; its repr shows the address only."""

    trouble = ""
    """Why it cannot sign now; empty while it can."""

    def __init__(self, address: bytes) -> None:
        self.address = address

    def __repr__(self) -> str:
        return f"{type(self).__name__}(0x{self.address.hex()})"

    async def run(self) -> None:
        """Look after what the key needs until cancelled; a key in memory needs nothing."""

    async def signed(self, envelope: Envelope) -> tuple[bytes, bytes]:
        """Return (transaction hash, raw transaction).

        Raises:
            RemoteFault: whoever keeps the key does not sign now.
        """
        raise NotImplementedError


class Signer(Sender):
    """A key in memory."""

    def __init__(self, key: bytes) -> None:
        super().__init__(address_of(key))
        self._key = key

    async def signed(self, envelope: Envelope) -> tuple[bytes, bytes]:
        """Return (transaction hash, raw transaction)."""
        return self.sign(envelope)

    def sign(self, envelope: Envelope) -> tuple[bytes, bytes]:
        """Return (transaction hash, raw transaction)."""
        return joined(envelope, ecdsa.sign(self._key, keccak(preimage(envelope))))

    def sign_text(self, text: str) -> bytes:
        """Return the signature of a text, which is never that of a transaction (EIP-191)."""
        return ecdsa.sign(self._key, keccak(text_preimage(text)))


def sender_of(key: bytes | Sender) -> Sender:
    """Return who signs with a private key; an account whose key is elsewhere is that itself."""
    return key if isinstance(key, Sender) else Signer(key)


def text_preimage(text: str) -> bytes:
    """Return what is hashed to sign a text (EIP-191)."""
    plain = text.encode()
    return f"\x19Ethereum Signed Message:\n{len(plain)}".encode() + plain


def preimage(envelope: Envelope) -> bytes:
    """Return what is hashed to sign a transaction."""
    return TYPE + rlp.encode(_fields(envelope))


def joined(envelope: Envelope, seal: bytes) -> tuple[bytes, bytes]:
    """Return (hash, bytes) of a transaction with its signature r ‖ s ‖ v."""
    halves = (int.from_bytes(half, "big") for half in (seal[:32], seal[32:64]))
    signature = (rlp.integer(number) for number in (seal[64] - 27, *halves))
    raw = TYPE + rlp.encode([*_fields(envelope), *signature])
    return keccak(raw), raw


def nonce_of(raw: bytes) -> int:
    """Return the nonce of a type 2 transaction."""
    fields = rlp.decode(raw[1:])
    assert isinstance(fields[1], bytes)
    return int.from_bytes(fields[1], "big")


def call_of(raw: bytes) -> tuple[bytes, bytes]:
    """Return target and data of a type 2 transaction."""
    fields = rlp.decode(raw[1:])
    target, data = fields[5], fields[7]
    assert isinstance(target, bytes)
    assert isinstance(data, bytes)
    return target, data


def _fields(envelope: Envelope) -> list[rlp.Item]:
    offer = envelope.offer
    numbers = (envelope.chain, envelope.nonce, offer.tip, offer.max_fee, envelope.gas)
    return [
        *(rlp.integer(number) for number in numbers),
        *(envelope.to, rlp.integer(envelope.value), envelope.data, []),
    ]
