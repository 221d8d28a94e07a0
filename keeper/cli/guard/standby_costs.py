"""Compare a standby order's cost in a year without a rescue with that of one's own keeper."""

from dataclasses import asdict, dataclass

from keeper.common.amounts import dollars
from keeper.common.units import PPM
from keeper.flows.client import StandbyQuote
from policies.api import Act, Duty, Gas, Holding, MarketView, Price, Wide
from policies.protection import DAY_MS, Protection

DAYS = 365
OWN_CALLS_PER_DAY = 21_000
"""The goals of `scripts/bench guard_cost` for the loan's chain and the funds' chain together."""


@dataclass(frozen=True, slots=True)
class YearlyCosts:
    """µUSD a year.

    Args:
        highest_premium_uusd: the premium if one keeper bids.
        competitive_premium_uusd: the premium if two keepers bid with the built-in policy.
        server_uusd, rpc_uusd: the costs of an own keeper.
        idle_uusd: not a cost: the locked funds that earn nothing.
    """

    highest_premium_uusd: int
    competitive_premium_uusd: int
    server_uusd: int
    rpc_uusd: int
    idle_uusd: int

    def json(self) -> dict[str, int]:
        """Return the costs by name."""
        return asdict(self)

    def rows(self) -> list[tuple[str, str]]:
        """Return the costs as text."""
        least, most = self.competitive_premium_uusd, self.highest_premium_uusd
        bids = (
            f"{dollars(least)} if two keepers bid with the built-in policy"
            if least <= most
            else f"the built-in policy asks for {dollars(least)} and WOULD NOT BID"
        )
        idle = f"; {dollars(self.idle_uusd)} earn nothing (see --vault)" if self.idle_uusd else ""
        own = f"{dollars(self.server_uusd)} for a server, {dollars(self.rpc_uusd)} for RPC calls"
        return [
            ("standby order", f"at most {dollars(most)}; {bids}{idle}"),
            ("own keeper", f"{dollars(self.server_uusd + self.rpc_uusd)}: {own}"),
        ]


def _asked_premium(quote: StandbyQuote) -> int:
    """Return the µUSD that the built-in policy asks for a day, if gas is free."""
    terms, asset, plenty = quote.terms, quote.asset, 2**62
    duty = Duty(
        b"", terms.loan_chain, asset.asset, terms.funding_chain, Wide(terms.budget),
        Wide(quote.loan.debt), quote.loan.health_ppm, terms.below_ppm, terms.target_ppm,
        Wide(terms.minimum), terms.fee_ppm, premium=plenty, penalty=quote.penalty_uusd, start_ms=0,
        end_ms=DAY_MS, auctioned=True,
    )  # fmt: skip
    view = MarketView(
        0, 0, 0, prices=(Price(asset.asset, 100 * quote.price_uusd, asset.decimals, 0),),
        gas=(Gas(terms.loan_chain, 0, 0),), bond_free=quote.penalty_uusd * 4, duties=(duty,),
        inventory=(Holding(terms.loan_chain, asset.asset, Wide(plenty + terms.budget)),),
    )  # fmt: skip
    (bid,), _ = Protection().decide(view, b"")
    assert isinstance(bid, Act), bid.why
    return plenty - bid.price


def yearly_costs(quote: StandbyQuote, server: float, rpc_price: float) -> YearlyCosts:
    """Return the costs. `server` is dollars a month, and `rpc_price` dollars per million calls."""
    return YearlyCosts(
        DAYS * quote.uusd(quote.terms.premium),
        DAYS * _asked_premium(quote),
        round(12 * server * PPM),
        round(DAYS * OWN_CALLS_PER_DAY * rpc_price),
        0 if quote.terms.holds_shares else quote.uusd(quote.value),
    )
