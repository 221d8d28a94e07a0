"""Read loans as margin accounts for `keeper portfolio`, through the guard's adapters."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from functools import partial
from typing import Any, Protocol, runtime_checkable

from keeper.chain.concurrent import gather
from keeper.chain.port import Chain
from keeper.common.errors import RemoteFault
from keeper.common.hex_input import read_bytes
from keeper.common.units import PPM
from keeper.venues.kinds import kind_of
from keeper.venues.loans.market import LendingMarket, Survey, read_position
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.loans.protocols import lending_protocol
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding
from keeper.venues.underlyings import underlying_of

_NO_ADDRESS = "0x" + "00" * 20
_OPTIONAL_KEYS = {
    "aave_v3": {"coin": "WETH"},
    "morpho_blue": dict.fromkeys(("coin", "router", "quoter"), _NO_ADDRESS),
}
"""Stand-ins for the keys that the guard requires, and a caller of `read_portfolio` may omit."""


def loan_account(
    venue: str,
    name: str,
    collaterals: Sequence[TokenPosition],
    debts: Sequence[TokenPosition],
) -> MarginAccount:
    """Return a loan as a margin account whose surplus is zero at a health factor of 1."""

    def holding(part: TokenPosition, kind: str) -> MarginHolding:
        size, price = Decimal(part.amount).scaleb(-part.decimals), Decimal(part.price).scaleb(-8)
        size, rate = (
            (-size, ZERO) if kind == "debt" else (size, ONE - Decimal(part.threshold_ppm) / PPM)
        )
        # The last field holds the margin tiers, each as (maintenance rate, deduction): the
        # maintenance margin is |value| · rate − deduction.
        return MarginHolding(
            part.symbol, underlying_of(part.symbol)[0], size, price, kind, ((rate, ZERO),)
        )

    holdings = [holding(part, "collateral") for part in collaterals]
    holdings += [holding(part, "debt") for part in debts]
    equity = sum((holding.value for holding in holdings), ZERO)
    return MarginAccount(venue, name, tuple(holdings), equity, can_be_liquidated=bool(debts))


@runtime_checkable
class StatesInterest(Protocol):
    """A lending market that can state its interest rates."""

    async def yearly_rates(self, position: Position) -> list[Decimal]:
        """Return the rates of a position's collaterals, and then those of its debts."""
        ...


async def with_interest(
    account: MarginAccount, market: LendingMarket, position: Position
) -> MarginAccount:
    """Add the interest rates to the `loan_account` of a position. A failure becomes a caveat."""
    if not isinstance(market, StatesInterest):
        return account
    try:
        rated = zip(account.holdings, await market.yearly_rates(position), strict=True)
        return replace(
            account, holdings=tuple(replace(held, yearly_rate=rate) for held, rate in rated)
        )
    except (RemoteFault, ValueError) as error:
        return account.with_caveats(f"interest rates are unknown: {error}")


async def read_loans(
    chain: Chain, section: Mapping[str, Any], venue: str, owner: bytes
) -> list[MarginAccount]:
    """Return an owner's loans at a lending venue, and its deposits that are not collateral.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: the section is invalid, a contract does not match it, or a price is missing.
    """
    kind, protocol = section["kind"], lending_protocol(section["kind"])
    if protocol is None:
        raise ValueError(f"a venue of kind {kind} has no loans")
    used = section.keys() - {"routes", "pre_liquidations"}  # only the guard needs these
    row = _OPTIONAL_KEYS.get(kind, {}) | {key: section[key] for key in used}
    spec = kind_of(kind).parse(chain.id, row)
    named = [read_bytes(market_id, 32) for market_id in section.get("market_ids", ())]
    if protocol.survey is not None:
        survey = await protocol.survey(spec, chain, owner, named, section.get("url", ""))
    elif protocol.has_markets and not named:
        raise ValueError(f"name a market as {venue}/0xID")
    else:
        survey = Survey(named or (b"",))

    async def read(market_id: bytes) -> MarginAccount | ValueError:
        try:
            position = await read_position(market := protocol.open(spec, chain, market_id), owner)
        except ValueError as error:  # `gather` would wrap it in a group
            return error
        name = "0x" + market_id.hex()[:8] if market_id else "loan"
        account = loan_account(venue, name, position.collaterals, position.debts)
        return await with_interest(account, market, position) if account.holdings else account

    accounts = []
    for account in await gather([partial(read, market_id) for market_id in survey.market_ids]):
        if isinstance(account, ValueError):
            raise account
        accounts += [account] if account.holdings else []
    if survey.deposits:
        balance = loan_account(venue, "supplied", survey.deposits, ())
        holdings = tuple(replace(holding, kind="spot") for holding in balance.holdings)
        accounts.append(replace(balance, holdings=holdings))
    return accounts
