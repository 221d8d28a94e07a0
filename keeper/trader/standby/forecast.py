"""Predict the keepers' bids for a standby order, and find terms that they accept in a crash."""

from dataclasses import dataclass, replace

from keeper.common.amounts import dollars
from keeper.common.chains.facts import ASSUMED_DOLLARS, crash_fee
from keeper.common.formatting import CHAINS, round_up
from keeper.common.units import ChainId, ceil_div, ppm_ceil, symbol
from keeper.contracts.standby import TYPICAL_GAS
from keeper.trader.account.newest import prices
from keeper.trader.connection.session import Connection
from keeper.trader.standby.quote import StandbyQuote
from policies.api import Act, Duty, Gas, Holding, MarketView, Price, Wide
from policies.protection import DAY_MS, Protection

DAYS = 365
ROOM_PPM = 1_250_000
"""Default terms allow for this rise of a rescue's cost. They are rounded up to two digits, so that
a repeated command usually has the same terms."""


@dataclass(frozen=True, slots=True)
class BidForecast:
    """The built-in policy's answer to an order at one gas price.

    Args:
        gas_price_wei: that price.
        asked_uusd: its lowest premium for a year; 0 if it refuses the terms at any premium.
        refusal: why it would not bid, or "".
    """

    gas_price_wei: int
    asked_uusd: int
    refusal: str


def forecast_bid(
    quote: StandbyQuote, gas_price: int, native_price: int, vault: bytes = b""
) -> BidForecast:
    """Ask the built-in policy, with ample funds and bond. `native_price` is in 10**-8 USD."""
    terms, asset, plenty = quote.terms, quote.asset, 2**62
    duty = Duty(
        b"", terms.loan_chain, asset.asset, terms.funding_chain, Wide(terms.budget),
        Wide(quote.loan.debt), quote.loan.health_ppm, terms.below_ppm, terms.target_ppm,
        Wide(terms.minimum), terms.fee_ppm, premium=plenty, penalty=quote.penalty_uusd, start_ms=0,
        end_ms=DAY_MS, auctioned=True, vault=vault, gas_units=TYPICAL_GAS,
    )  # fmt: skip
    view = MarketView(
        0, 0, 0, prices=(Price(asset.asset, 100 * quote.price_uusd, asset.decimals, 0),),
        gas=(Gas(terms.loan_chain, gas_price, native_price),), bond_free=quote.penalty_uusd * 4,
        duties=(duty,),
        inventory=(Holding(terms.loan_chain, asset.asset, Wide(plenty + terms.budget)),),
    )  # fmt: skip
    (bid,), _ = Protection().decide(view, b"")
    if not isinstance(bid, Act):
        return BidForecast(gas_price, 0, bid.why)
    asked, offered = plenty - bid.price, quote.uusd(terms.premium)
    refusal = f"it asks for {dollars(asked)} a day, and --premium offers {dollars(offered)}"
    return BidForecast(gas_price, DAYS * asked, refusal if asked > offered else "")


def _gas_prices(connection: Connection, chain: ChainId) -> tuple[int, int, int]:
    """Return the wei per gas now and in a crash, and the native token's price in 10**-8 USD."""
    coin, fee = CHAINS[chain][1] if chain in CHAINS else "ETH", connection.head(chain).base_fee
    native = prices(connection).get(symbol(f"{coin}-USD")) or ASSUMED_DOLLARS[coin] * 10**8
    return fee, crash_fee(chain, fee), native


def forecast_bids(connection: Connection, quote: StandbyQuote) -> tuple[BidForecast, BidForecast]:
    """Return the built-in policy's answers at the current gas price, and at a crash's."""
    vault = quote.terms.token if quote.terms.holds_shares else b""
    *fees, native = _gas_prices(connection, quote.terms.loan_chain)
    now, crash = (forecast_bid(quote, wei, native, vault) for wei in fees)
    return now, crash


def crash_premium(connection: Connection, quote: StandbyQuote) -> int:
    """Return a day's premium, in the order's token, for which a duty is renewed in a crash."""
    _, fee, native = _gas_prices(connection, quote.terms.loan_chain)
    # The policy refuses a rescue that is due at a loss, and an order outlasts that.
    loan = replace(quote.loan, health_ppm=max(quote.loan.health_ppm, quote.terms.below_ppm))
    asked = forecast_bid(replace(quote, loan=loan), fee, native).asked_uusd // DAYS
    return round_up(
        ceil_div(ppm_ceil(asked, ROOM_PPM) * 10**quote.asset.decimals, quote.price_uusd)
    )


def crash_penalty(connection: Connection, chain: ChainId) -> int:
    """Return the µUSD of a penalty that exceeds the gas of a rescue in a crash."""
    _, fee, native = _gas_prices(connection, chain)
    return round_up(ppm_ceil(ceil_div(TYPICAL_GAS * fee * native, 10**20), ROOM_PPM))
