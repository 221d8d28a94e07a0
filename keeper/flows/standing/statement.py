"""Encode an owner's claim of solvency as EIP-712 typed data that a wallet shows and signs.

With it, an owner claims a minimum equity and health factor for one account (`keeper trade
solvency`). Claimed figures are round, so that several statements of one owner reveal little more
than one.
"""

from dataclasses import dataclass
from typing import Any

from keeper.common.abi import eip712_fields
from keeper.common.hashing import abi_hash, keccak, type_hash
from keeper.common.units import PPM

STANDING = (
    "Standing(bytes32 network,uint64 view,uint256 equityUsd,uint256 healthPercent,"
    "string reader,bytes secret)"
)
"""The type without holder and challenge."""
NAMED_STANDING = (
    "NamedStanding(bytes32 network,uint64 view,uint256 equityUsd,uint256 healthPercent,"
    "string reader,string holder,string challenge,bytes secret)"
)
DOMAIN = "EIP712Domain(string name,string version)"
NAME, VERSION = "Flowkeeper standing", "1"
ROUND_DIGITS = frozenset({1, 2, 5, 25})
"""The permitted digits of a claimed equity, without its trailing zeros."""
MAX_USD = 10**15
MAX_PERCENT = 1_000
MAX_TEXT = 200
"""The length limit of a name or challenge: one line."""


@dataclass(frozen=True, slots=True)
class SolvencyStatement:
    """A claim about one account at one view.

    Args:
        network: 32 bytes.
        view: of the snapshot that seals the margins.
        equity_usd: the minimum equity, in whole dollars.
        health_percent: the minimum health factor; 100 is the liquidation threshold.
        reader: the recipient's name, so that a copy is useless with another reader.
        secret_hash: keccak of 32 random bytes that only the owner holds. A typed-data wallet needs
            the bytes, so a reader cannot make it sign the same statement again and compare.
        holder: the name of the party that presents the statement, or empty.
        challenge: text that the reader chose, so that an older file cannot be reused; or empty.
    """

    network: bytes
    view: int
    equity_usd: int
    health_percent: int
    reader: str
    secret_hash: bytes
    holder: str = ""
    challenge: str = ""

    def __post_init__(self) -> None:
        if not 0 < self.equity_usd <= MAX_USD or _digits(self.equity_usd) not in ROUND_DIGITS:
            raise ValueError("claim a round equity: 1, 2, 2.5 or 5 with zeros, like 250000")
        if self.health_percent % 10 or not 100 <= self.health_percent <= MAX_PERCENT:
            raise ValueError("claim a round health from 1 to 10 in tenths, like 1.3")
        for name, text in self.texts.items():
            if not 0 < len(text) <= MAX_TEXT or not text.isprintable():
                limit = f"in one line of at most {MAX_TEXT} characters"
                raise ValueError(f"name the {name}, {limit}; found {text[:MAX_TEXT]!r}")
        if not 0 <= self.view < 1 << 64 or {len(self.network), len(self.secret_hash)} != {32}:
            raise ValueError("the statement names no view of a network")

    @property
    def is_named(self) -> bool:
        """Whether the statement binds a holder and a challenge."""
        return bool(self.holder or self.challenge)

    @property
    def struct(self) -> str:
        """The EIP-712 type of the statement."""
        return NAMED_STANDING if self.is_named else STANDING

    @property
    def texts(self) -> dict[str, str]:
        """The signed text fields, in the order of the type."""
        named = {"holder": self.holder, "challenge": self.challenge} if self.is_named else {}
        return {"reader": self.reader, **named}

    def digest(self) -> bytes:
        """Return the digest that the wallet signs.

        EIP-712 puts the hash of `bytes` into it, so a reader can build it without the secret.
        """
        numbers = ("uint64", "uint256", "uint256")
        inner = abi_hash(
            ("bytes32", "bytes32", *numbers, *["bytes32"] * (len(self.texts) + 1)),
            (
                type_hash(self.struct),
                self.network,
                self.view,
                self.equity_usd,
                self.health_percent,
                *(keccak(text.encode()) for text in self.texts.values()),
                self.secret_hash,
            ),
        )
        domain = (type_hash(DOMAIN), keccak(NAME.encode()), keccak(VERSION.encode()))
        return keccak(b"\x19\x01" + abi_hash(("bytes32",) * 3, domain) + inner)

    def holds(self, equity: int, health_ppm: int) -> bool:
        """Return whether a margin (µUSD, ppm) is as claimed."""
        return equity >= self.equity_usd * 10**6 and health_ppm >= self.health_percent * PPM // 100


def _digits(number: int) -> int:
    while number % 10 == 0:
        number //= 10
    return number


def typed_data(statement: SolvencyStatement, secret: bytes) -> dict[str, Any]:
    """Return the JSON that `eth_signTypedData_v4` takes."""

    def fields(struct: str) -> list[dict[str, str]]:
        return eip712_fields(struct.partition("(")[2].removesuffix(")"))

    primary = statement.struct.partition("(")[0]
    return {
        "types": {"EIP712Domain": fields(DOMAIN), primary: fields(statement.struct)},
        "primaryType": primary,
        "domain": {"name": NAME, "version": VERSION},
        "message": {
            "network": "0x" + statement.network.hex(),
            "view": str(statement.view),
            "equityUsd": str(statement.equity_usd),
            "healthPercent": str(statement.health_percent),
            **statement.texts,
            "secret": "0x" + secret.hex(),
        },
    }
