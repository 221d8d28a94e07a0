"""Classify the errors with which an endpoint answers a signed transaction.

JSON-RPC has no codes for these, so this module matches the messages of geth, reth, Nethermind,
Besu, Arbitrum's Nitro and anvil.
"""

import re
from decimal import Decimal
from enum import Enum, auto

from keeper.common.chains.facts import ENDPOINT_FEE_CAP


class Rejection(Enum):
    """The sender's possible responses to a failed broadcast."""

    KNOWN = auto()
    """The node already has the transaction, so the broadcast has succeeded."""
    NO_FUNDS = auto()
    """The account cannot pay the gas limit at the offered fee."""
    OVERPRICED = auto()
    """The gas limit at the offered fee exceeds the node's limit, by default one native token."""
    UNDERPRICED = auto()
    """The offer is below the node's minimum, or below a pending transaction of that nonce."""
    NONCE_USED = auto()
    GAS_TOO_LOW = auto()
    """The gas limit does not cover the data, whose cost on Arbitrum follows Ethereum's fees."""
    UNKNOWN_OUTCOME = auto()
    """A gateway failed, and may have passed the transaction on before it did."""
    OTHER = auto()


_PATTERNS = tuple(
    (rejection, re.compile(words, re.IGNORECASE))
    for rejection, words in (
        (Rejection.KNOWN, r"already ?(known|imported|exists)|\bknown transaction"),
        (Rejection.NO_FUNDS, r"insufficient ?(funds|balance)|exceeds (account )?balance|overdraft"),
        (Rejection.OVERPRICED, r"exceeds the configured cap|transaction fee cap exceeded"),
        (
            Rejection.UNDERPRICED,
            r"underpriced|fee ?too ?low|(less|lower) than (the )?(block )?base ?fee"
            r"|below (configured )?minimum|replacement ?not ?allowed",
        ),
        (Rejection.NONCE_USED, r"nonce too low|old ?nonce"),
        (Rejection.GAS_TOO_LOW, r"intrinsic gas|gas too low"),
        (
            Rejection.UNKNOWN_OUTCOME,
            r"time(d)? ?out|deadline exceeded|internal (server )?error|unavailable|gateway|upstream"
            r"|connection|try again",
        ),
    )
)


def rejection_of(text: str) -> Rejection:
    """Return the kind of a failed broadcast from its error message."""
    return next((kind for kind, pattern in _PATTERNS if pattern.search(text)), Rejection.OTHER)


def fee_cap_of(text: str) -> int:
    """Return the cap in wei that an `OVERPRICED` message names, or else geth's default."""
    named = re.search(r"configured cap \((\d{1,9}\.\d{1,18}) ", text)
    return int(Decimal(named[1]) * 10**18) if named else ENDPOINT_FEE_CAP
