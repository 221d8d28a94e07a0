"""Read an owner's accounts on a Flowkeeper network from one of its keepers.

The network computes margin for a whole account, from price scenarios. This module spreads the
maintenance margin (`mmr`) over the holdings by value, so liquidation prices are estimates. The
answer is not verified against a seal.
"""

from decimal import Decimal
from typing import Any

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.venues.margin_account import ZERO, MarginAccount, MarginHolding
from keeper.venues.underlyings import underlying_of
from keeper.web.remote import Remote


async def read_network(url: str, venue: str, owner: bytes) -> list[MarginAccount]:
    """Return the accounts from a keeper's `/accounts`.

    Raises:
        RemoteFault: the keeper has no sealed snapshot, or is not a member of a network.
    """
    response = await Remote(url).request("GET", "/accounts", params={"owner": "0x" + owner.hex()})
    if response.status != 200:
        detail = f"HTTP {response.status}: the keeper has no sealed snapshot of a network"
        raise response.fault(detail)
    try:
        return [_account(venue, row) for row in response.json() if row["legs"]]
    except (LookupError, TypeError, ValueError, ArithmeticError) as error:
        detail = f"an account has no margin or no price ({error!r})"
        raise RemoteFault(response.origin, Reason.MALFORMED, detail) from error


def _account(venue: str, row: Any) -> MarginAccount:
    legs = [
        (
            leg["market"],
            underlying_of(leg["underlying"])[0],
            Decimal(leg["size"]).scaleb(-leg["decimals"]) * (-1 if leg["kind"] == "debt" else 1),
            Decimal(leg["price_e8"]).scaleb(-8),
            leg["kind"],
        )
        for leg in row["legs"]
        if leg["size"]
    ]
    equity, margin = (Decimal(row[key]).scaleb(-6) for key in ("equity_uusd", "mmr_uusd"))
    exposure = sum(abs(size * price) for _, underlying, size, price, _ in legs if underlying)
    rate = margin / exposure if exposure else ZERO
    # A tier is (maintenance rate, deduction). A dollar stablecoin has no underlying and no margin.
    holdings = tuple(MarginHolding(*leg, tiers=((rate if leg[1] else ZERO, ZERO),)) for leg in legs)
    at_risk = any(holding.kind != "collateral" for holding in holdings)
    return MarginAccount(
        venue, f"account {row['number']}", holdings, equity, can_be_liquidated=at_risk
    )
