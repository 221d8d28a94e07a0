"""Replay a crash day on the real contracts and rules, with modelled members.

The price jumps to each minute's low, and 30 s later to its close. Every trader opens the largest
long that $10,000 allow. A passive one does so in each minute before the end of the day's worst
fall, and six that answer their margin calls do so 30, 15 and 5 minutes before it. In `StopDay`,
pairs of passive traders open at a leverage of 4, and one of each sets a stop loss.

By default, finality advances just at the lowest price. `--phases` shifts its steps.
"""

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from keeper.common.units import PPM, ChainId
from keeper.contracts.triggers import Side
from keeper.devnet.scenarios.trader_accounts import MARKET, TrueAccounts
from keeper.devnet.scenarios.trader_prices import read_minutes, worst_fall
from keeper.network.deploy.creation import FEE_PPM, ORDER_DELAY_S
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.snapshot.clearing.leverage import EXAMPLE_USD, max_leverage_ppm
from keeper.snapshot.decision_fields import AwardFields, fields_of
from tests.support.campaign.economy import DEPLOYED, HUB, LARGE, SLOW_S, Economy
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.contracts import E8, USD
from tests.support.models.slow_finality import main_parameters

REPORT_S, LIQUIDATION_S = 12, 21
"""The time until members report an event, and from a price to its liquidations. The part `waits`
checks that whole members are no slower."""
AUCTION_S = 6
"""The part of `LIQUIDATION_S` that `Economy.liquidate` takes at least."""
FALL_MINUTES, CREDIT_MINUTES, AFTER_MINUTES = 17, 21, 22
"""Credit is requested a finality period before the fall. The replay continues until the last
position is final."""
TRADERS = {
    **{f"passive {lead}": lead for lead in range(1, 31)},
    **{f"{answer} {lead}": lead for answer in ("deposit", "reduce") for lead in (30, 15, 5)},
}
"""Name → the minutes before the low at which the trader opens."""
PAIRS = {f"{kind} {lead}": lead for kind in ("passive", "stop") for lead in range(2, 31, 2)}
STOP_LEVERAGE = 4
STOP_SHARE = 0.96
VENUE = ChainId(LARGE + 1)


@dataclass(frozen=True, slots=True)
class Outcome:
    """What happened to one trader that has opened its position. Equities are dollars."""

    kind: str
    leverage: float
    is_liquidated: bool
    was_healthy: bool
    lowest_equity: float
    last_equity: float


class CrashDay(Economy):
    """A network with a new plan's margins, whose finality advances in steps."""

    traders = TRADERS

    def __init__(self) -> None:
        govern = partial(with_margin_terms, venues=[VENUE])
        planned = main_parameters(SLOW_S)
        markets = with_margin_terms(planned, planned.margin.chain_of).margin.market_of
        ratios = tuple(markets[market].credit_ppm for market in DEPLOYED.markets)
        terms = replace(DEPLOYED, initial_ppm=ratios, order_delay_s=ORDER_DELAY_S)
        super().__init__(terms=terms, govern=govern)
        self.report_delay_s, self._phase_s = REPORT_S, 0
        self._ids = {name: self.id(name) for name in self.traders}
        self._accounts = TrueAccounts(
            self.parameters.margin, self.network.hub, VENUE, self._ids.values()
        )
        self._wronged, self._lowest = set[bytes](), dict[str, int]()
        for chain in self.chains:
            chain.observe = self._accounts.add_event
        self._leverage_ppm = max_leverage_ppm(
            self.parameters, self._marks(), VENUE, MARKET, age_s=SLOW_S, fee_ppm=FEE_PPM
        )

    def let_pass(self, seconds: int, *, fill: bool = True) -> None:
        """Make one view, and judge its awards."""
        for chain in self.chains:
            chain.final_s = int(ETHEREUM_STEPS.age_s(self.now + seconds + self._phase_s))
        super().let_pass(seconds, fill=fill)
        self._accounts.prices.append((self.now, self._marks()[MARKET]))
        for decision in self.snapshot.decisions:
            if decision.kind == "Award":
                account = fields_of(decision, AwardFields).account
                if self._accounts.was_healthy(account, self.now):
                    self._wronged.add(account)

    def replay(self, path: Path, shift_s: int) -> list[Outcome]:
        """Return the outcome of each trader whose order was filled.

        Finality advances `shift_s` before the low. With 0, keepers liquidate at the worst price.
        """
        candles = read_minutes(path)
        _, start = worst_fall(candles, FALL_MINUTES)
        low = min(range(start + 1, start + 1 + FALL_MINUTES), key=lambda index: candles[index].low)
        first = max(self.traders.values()) + CREDIT_MINUTES
        self.price = candles[low - first].close / E8
        self.fund(HUB, self.pool_id(LARGE), 5_000_000 * USD)
        for name in self.traders:
            self.put(name, EXAMPLE_USD)
        self.wait(2)
        low_s = self.now - self.now % 30 + 30 + 60 * first
        self._phase_s = shift_s - low_s
        for lead in range(first, -AFTER_MINUTES, -1):
            self._half_minute(candles[low - lead].low, None)
            self._half_minute(candles[low - lead].close, lead)
        self.wait(4)
        return [
            Outcome(
                name.split()[0],
                self._notional_usd / EXAMPLE_USD,
                self._ids[name] in self.reduced,
                self._ids[name] in self._wronged,
                lowest / USD,
                self._accounts.equity(self._ids[name]) / USD,
            )
            for name, lowest in self._lowest.items()
        ]

    @property
    def _notional_usd(self) -> int:
        """The largest position, less the fill fee's share."""
        return EXAMPLE_USD * self._leverage_ppm // PPM - 2

    def _half_minute(self, price_e8: int, lead: int | None) -> None:
        self.price = price_e8 / E8
        self.let_pass(30 - self.now % 30)
        for name, own_lead in self.traders.items():
            if lead == own_lead + CREDIT_MINUTES:
                ratio_ppm = self.parameters.margin.market_of[MARKET].credit_ppm + FEE_PPM
                limit = (self._notional_usd + 1) * ratio_ppm
                self.must(LARGE, "Perps", "request_credit", 0, limit, sender=name)
            elif lead == own_lead:  # a breaker may refuse it
                self.order(LARGE, name, self.units(self._notional_usd))
            else:
                self._answer(name)
        if self.ordered or self._lowest:
            self.let_pass(LIQUIDATION_S - AUCTION_S)
            self.liquidate()

    def _answer(self, name: str) -> None:
        account = self._ids[name]
        if self._accounts.holdings(account).realised:  # it has paid the fee of its opening
            equity = self._accounts.equity(account)
            self._lowest[name] = min(equity, self._lowest.get(name, equity))
        if name.startswith(("deposit", "reduce")):
            amount, size = self._accounts.answers(account)
            if name.startswith("reduce"):
                self.order(LARGE, name, size, closes=True)
            elif amount:
                self.put(name, amount / USD)


class StopDay(CrashDay):
    """Members fire a stop at the round that decides it, and the feed has a round every 15 s."""

    traders = PAIRS

    def __init__(self) -> None:
        super().__init__()
        self._leverage_ppm = STOP_LEVERAGE * PPM
        self._with_stop: set[str] = set()

    def _answer(self, name: str) -> None:
        super()._answer(name)
        held = self._accounts.holdings(self._ids[name])
        if name.startswith("stop") and held.size and name not in self._with_stop:
            entry = -held.quote / USD / (held.size / E8)
            if self.set_trigger(LARGE, name, Side.BELOW, STOP_SHARE * entry, PPM):
                self._with_stop.add(name)
