"""An account and its holdings (legs), which a view carries in packed form."""

from collections.abc import Sequence

import msgspec

LEG_BYTES = 109


class Leg(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One holding of one account; `kind` is 0 collateral, 1 debt, 2 perp (size is signed).

    Only a perp has a `quote`, the µUSD exchanged for its size (negative for a long), and `funding`,
    the market's funding index at its last settlement.
    """

    chain: int
    venue: bytes
    market: bytes
    kind: int
    size: int
    quote: int
    funding: int


COLLATERAL, DEBT, PERP = 0, 1, 2


class Account(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One account near liquidation, in µUSD as the sealed snapshot computed it.

    `imr` and `mmr` are the initial and maintenance margin requirements, summed over venues.
    `requirement` is the maintenance requirement after positions offset each other across venues.
    `legs` is packed, because these totals suffice for most accounts. `legs_of` unpacks it.
    """

    account: bytes
    equity: int
    imr: int
    mmr: int
    requirement: int
    health_ppm: int
    legs: bytes = b""


def legs_of(account: Account) -> tuple[Leg, ...]:
    """Return the account's legs, unpacked.

    Raises:
        ValueError: the packed bytes are not whole legs.
    """
    packed = account.legs
    if len(packed) % LEG_BYTES:
        raise ValueError(f"packed legs of {len(packed)} bytes are not a multiple of {LEG_BYTES}")
    return tuple(leg_at(packed, at) for at in range(0, len(packed), LEG_BYTES))


def leg_at(packed: bytes, at: int) -> Leg:
    """Return the leg whose packed form starts at an offset."""
    number = int.from_bytes
    return Leg(
        number(packed[at : at + 8], "big"),
        packed[at + 8 : at + 28],
        packed[at + 28 : at + 60],
        packed[at + 60],
        number(packed[at + 61 : at + 77], "big", signed=True),
        number(packed[at + 77 : at + 93], "big", signed=True),
        number(packed[at + 93 : at + 109], "big", signed=True),
    )


def pack_legs(legs: Sequence[Leg]) -> bytes:
    """Return the packed form of legs, sorted by key (chain, venue, market, kind)."""
    return b"".join(
        leg.chain.to_bytes(8, "big")
        + leg.venue
        + leg.market
        + bytes((leg.kind,))
        + leg.size.to_bytes(16, "big", signed=True)
        + leg.quote.to_bytes(16, "big", signed=True)
        + leg.funding.to_bytes(16, "big", signed=True)
        for leg in sorted(legs, key=lambda leg: (leg.chain, leg.venue, leg.market, leg.kind))
    )
