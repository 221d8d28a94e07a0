"""Compare a standby order with other ways to protect its loan."""

from dataclasses import asdict, dataclass
from typing import Any

from keeper.common.amounts import dollars
from keeper.common.chains.facts import GWEI
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import chain_name
from keeper.common.units import PPM
from keeper.trader import StandbyQuote
from keeper.trader.connection.session import Connection
from keeper.trader.standby.forecast import DAYS, BidForecast, forecast_bid, forecast_bids
from keeper.venues.loans.gas_reserve import OPEN_FEE_PPM, OPEN_FIXED_FEE

OWN_CALLS_PER_DAY = 21_000
"""The goals of `scripts/bench guard_search` for the loan's chain and the funds' chain together."""
NAMES = {
    "repay_now": "repaying now",
    "published_order": "published order",
    "own_keeper": "own keeper",
    "standby_order": "standby order",
}
UNCHECKED = (
    "whether a keeper has unreserved inventory for this budget, and which policy it runs; a keeper"
    " shows that only by its bid, and `cancel` returns a lock that gets none"
)
_BORROW_RATE_WORD, _RAY = 4, 10**27
"""Aave's `getReserveData` has the yearly variable rate in this word, and in this unit."""


@dataclass(frozen=True, slots=True)
class YearlyCosts:
    """µUSD a year.

    Args:
        highest_premium_uusd: the premium if one keeper bids.
        competitive_premium_uusd: the premium if two keepers bid with the built-in policy, and gas
            is free; 0 if that policy refuses the terms at any premium.
        server_uusd, rpc_uusd: the costs of an own keeper.
        idle_uusd: not a cost: the locked funds that earn nothing.
    """

    highest_premium_uusd: int
    competitive_premium_uusd: int
    server_uusd: int
    rpc_uusd: int
    idle_uusd: int


def bid_warnings(now: BidForecast, crash: BidForecast) -> list[str]:
    """Return why the built-in policy would not bid now, or else why it would not in a crash."""
    for what, bid in (("WOULD NOT BID now", now), ("WOULD NOT RENEW the duty in a crash", crash)):
        if bid.refusal:
            gwei = f"{bid.gas_price_wei / GWEI:.3g} gwei"
            return [f"the built-in policy {what}, at {gwei}: {bid.refusal}"]
    return []


@dataclass(frozen=True, slots=True)
class ProtectionOptions:
    """The ways to put one budget behind one loan, for a year without a rescue.

    Args:
        quote, yearly: the standby order, and its costs.
        interest_uusd: what repaying the budget now saves; None if the rate was not read.
        now, crash: the bids at the current gas price, and at a crash's.
    """

    quote: StandbyQuote
    yearly: YearlyCosts
    interest_uusd: int | None
    now: BidForecast
    crash: BidForecast

    @property
    def _has_rivals(self) -> bool:
        return (self.quote.bidders or 0) > 1

    def costs(self) -> dict[str, int]:
        """Return the µUSD of each option, cheapest first.

        A standby order counts with its highest premium unless two keepers' bonds cover it, and not
        at all without a bid.
        """
        yearly = self.yearly
        costs = {"repay_now": -(self.interest_uusd or 0)} if self.quote.loan.debt else {}
        costs |= {"published_order": 0, "own_keeper": yearly.server_uusd + yearly.rpc_uusd}
        if not self.now.refusal and self.quote.bidders != 0:
            premium = self.now.asked_uusd if self._has_rivals else yearly.highest_premium_uusd
            costs["standby_order"] = premium
        return dict(sorted(costs.items(), key=lambda item: item[1]))

    def json(self) -> dict[str, Any]:
        """Return the keys that the comparison adds to a quote."""
        return {
            "yearly": asdict(self.yearly),
            "options_uusd": self.costs(),
            "cheapest": next(iter(self.costs())),
            "bids": {"now": asdict(self.now), "crash": asdict(self.crash)},
            "warnings": bid_warnings(self.now, self.crash),
            "not_known": UNCHECKED,
        }

    def rows(self) -> list[tuple[str, str]]:
        """Return the comparison as text."""
        yearly, costs = self.yearly, self.costs()
        chain = chain_name(self.quote.terms.loan_chain)
        saved = "its" if self.interest_uusd is None else f"{dollars(self.interest_uusd)} of"
        bids = f"; {dollars(self.now.asked_uusd)} if two keepers bid with the built-in policy"
        idle = f"; {dollars(yearly.idle_uusd)} earn nothing (see --vault)"
        texts = {
            "repay_now": f"$0, and saves {saved} interest; the loan survives the same fall,"
            f" without any keeper, once the funds are on {chain}",
            "published_order": f"$0; a rescue costs {OPEN_FEE_PPM / 10_000:g} % and"
            f" {dollars(OPEN_FIXED_FEE)}; the funds stay in the wallet on {chain}, and somebody's"
            " keeper must serve the order, which none has to",
            "own_keeper": f"{dollars(costs['own_keeper'])}: {dollars(yearly.server_uusd)} for a"
            f" server, {dollars(yearly.rpc_uusd)} for RPC calls; the funds stay in the wallet",
            "standby_order": f"at most {dollars(yearly.highest_premium_uusd)}"
            f"{bids if self._has_rivals and not self.now.refusal else ''}"
            f"{idle if yearly.idle_uusd else ''}",
        }
        cheapest = NAMES[next(iter(costs))]
        remote = next(NAMES[name] for name in costs if name in ("own_keeper", "standby_order"))
        return [
            *((NAMES[name], texts[name]) for name in dict.fromkeys([*costs, "standby_order"])),
            ("cheapest", f"{cheapest}; if the funds must stay on another chain, {remote}"),
            ("not known", UNCHECKED),
            *(("WARNING", warning) for warning in bid_warnings(self.now, self.crash)),
        ]


def _saved_interest(connection: Connection, quote: StandbyQuote) -> int | None:
    terms = quote.terms
    if any(terms.market):
        return None
    try:
        rate = connection.read_word(
            terms.loan_chain, terms.venue, "getReserveData(address)", terms.debt_token,
            index=_BORROW_RATE_WORD,
        )  # fmt: skip
    except FlowkeeperError:
        return None
    return quote.uusd(min(terms.budget, quote.loan.debt)) * rate // _RAY


def compare_options(
    connection: Connection, quote: StandbyQuote, server: float, rpc_price: float
) -> ProtectionOptions:
    """Compare the options. `server` is dollars a month, and `rpc_price` per million calls."""
    yearly = YearlyCosts(
        DAYS * quote.uusd(quote.terms.premium),
        forecast_bid(quote, 0, 0).asked_uusd,
        round(12 * server * PPM),
        round(DAYS * OWN_CALLS_PER_DAY * rpc_price),
        0 if quote.terms.holds_shares else quote.uusd(quote.value),
    )
    now, crash = forecast_bids(connection, quote)
    return ProtectionOptions(quote, yearly, _saved_interest(connection, quote), now, crash)
