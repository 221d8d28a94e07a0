"""Decode the burn message of CCTP v2, Circle's USDC bridge. Pure. The numbers are byte offsets.

    version 0 · source 4 · destination 8 · nonce 12 · sender 44 · recipient 76 · caller 108
    minimum finality 140 · finality reached 144 · body 148
    body: version 0 · token 4 · recipient 36 · amount 68 · sender 100 · maximum fee 132 · fee 164
          expiry 196 · hook 228

The chain logs a message whose nonce, reached finality, fee and expiry are still zero. Circle fills
these in and signs (attests) the whole. The hook is optional data for the recipient.
Source: MessageV2 and BurnMessageV2 of evm-cctp-contracts.
"""

from dataclasses import dataclass

HEADER_BYTES, BODY_BYTES = 148, 228
FAST_THRESHOLD, FINALIZED_THRESHOLD = 1000, 2000
"""Finality thresholds: Circle attests before finality at its own risk, or after finality."""
_ATTESTER_FIELDS = (
    *(slice(12, 44), slice(144, 148)),
    *(slice(HEADER_BYTES + 164, HEADER_BYTES + 196), slice(HEADER_BYTES + 196, HEADER_BYTES + 228)),
)
"""The fields that Circle fills in."""


@dataclass(frozen=True, slots=True)
class Burn:
    """The fields of a burn message; addresses are 32-byte words.

    `source` and `destination` are CCTP's numbers for the chains. `sender` and `messenger` are its
    TokenMessenger contracts on these two chains, and `recipient` receives the USDC.
    """

    source: int
    destination: int
    nonce: bytes
    sender: bytes
    messenger: bytes
    token: bytes
    recipient: bytes
    amount: int
    max_fee: int
    fee: int


def decode(raw: bytes) -> Burn:
    """Return the burn of a message.

    Raises:
        ValueError: it is too short, or of another version.
    """
    if (
        len(raw) < HEADER_BYTES + BODY_BYTES
        or raw[:4] != raw[HEADER_BYTES : HEADER_BYTES + 4]
        or raw[3] != 1
    ):
        raise ValueError(f"{len(raw)} bytes are not a CCTP v2 burn message")

    def number(at: int, size: int = 32) -> int:
        return int.from_bytes(raw[at : at + size], "big")

    def word(at: int) -> bytes:
        return raw[at : at + 32]

    return Burn(
        source=number(4, size=4),
        destination=number(8, size=4),
        nonce=word(12),
        sender=word(44),
        messenger=word(76),
        token=word(HEADER_BYTES + 4),
        recipient=word(HEADER_BYTES + 36),
        amount=number(HEADER_BYTES + 68),
        max_fee=number(HEADER_BYTES + 132),
        fee=number(HEADER_BYTES + 164),
    )


def attests(attested: bytes, logged: bytes) -> bool:
    """Return whether an attested message equals the logged one, except for Circle's fields."""
    if len(attested) != len(logged):
        return False
    restored = bytearray(attested)
    for field in _ATTESTER_FIELDS:
        restored[field] = logged[field]
    return bytes(restored) == logged
