"""Model an exchange's margin account as an `AccountState`, the guard's planner input. No I/O.

The guard gets the health factor 1 / (1 − distance to liquidation). At 10 times leverage that is
1.09. Equity divided by maintenance margin would be 5, which suggests that it survives a fall of
80 %.

An account's surplus is its equity minus its maintenance margin. `micro` converts dollars to µUSD,
and `NO_DEBT` is the highest health factor.
"""

from dataclasses import dataclass, replace
from decimal import Decimal
from functools import cached_property

from keeper.common.condition import Remedy
from keeper.common.units import NO_DEBT, PPM
from keeper.guard.margin.trigger import distance_at, health_at, rule_for
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.portfolio.loans import loan_account
from keeper.guard.portfolio.view import holding_text, liquidation_text, micro
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.position import DisplayedLeg, Position
from keeper.venues.loans.trigger import TriggerRule
from keeper.venues.margin_account import ZERO, MarginAccount, MarginHolding

REDUCE_S, REDUCE_PPM = 3, 1_500
"""The expected time of an order, and its fee and slippage."""
SLIPPAGE_PER_SWING, MIN_FRACTION = Decimal("0.5"), Decimal("0.1")
"""An isolated position's order allows for this slippage, and may always close this fraction."""
SELL = "sell "
"""Starts the id of a source that sells coins."""


@dataclass(frozen=True)
class MarginState:
    """One margin account at one moment, with advice for its owner and its markets' swing.

    `loses_margin` is set for an isolated position whose released margin could not be added back. A
    reduction then leaves its distance as it is. `outdated` is set if the reading lacks one of the
    guard's own actions, so its distance justifies no reduction. `siblings` are the owner's other
    accounts at the venue, as far as they were read. `read_only` is set if the guard can only raise
    alerts at its venue. `key_step` restores a key with which the guard cannot act.
    """

    account: MarginAccount
    advice: str = ""
    swing: float = 0.0
    loses_margin: bool = False
    siblings: tuple[MarginAccount, ...] = ()
    outdated: bool = False
    read_only: bool = False
    key_step: Remedy | None = None

    @cached_property
    def health_ppm(self) -> int:
        """1 / (1 − distance to liquidation)."""
        distance = self.account.distance
        return NO_DEBT if distance is None else health_at(distance)

    @cached_property
    def debt(self) -> int:
        """The value of its positions."""
        return micro(self.account.exposure)

    @property
    def at_stake(self) -> int:
        """Its maintenance margin, which a liquidation can take, and at least 1 % of its value."""
        return max(micro(self.account.maintenance), self.debt // 100)

    @cached_property
    def rule(self) -> TriggerRule:
        """The levels for its swing and for the maintenance rates of its markets."""
        # `tiers[0][0]` is the maintenance rate of a market's first size tier.
        weighted = sum(
            (abs(holding.value) * holding.tiers[0][0] for holding in self.account.holdings), ZERO
        )
        rate = float(weighted / (self.account.exposure or 1))
        return rule_for(self.swing, rate, isolated=self.account.isolated)

    @property
    def disputed_danger(self) -> str:
        """The mismatch, if only the venue's liquidation price keeps it above its lowest trigger."""
        account = self.account
        if not account.waived_margin:
            return ""
        ours = replace(account, other_margin=account.other_margin + account.waived_margin)
        return account.mismatch if MarginState(ours).health_ppm < self.rule.levels[0][1] else ""

    @property
    def place(self) -> str:
        """The venue and the account's name."""
        return f"{self.account.venue} {self.account.name}"

    @property
    def legs(self) -> list[DisplayedLeg]:
        """Its positions."""
        return [
            DisplayedLeg(self.place, holding.kind, holding_text(holding), micro(holding.value))
            for holding in self.account.holdings
        ]

    @property
    def liquidation_price(self) -> str:
        """The liquidation price of its largest position."""
        main = max(self.account.holdings, key=lambda holding: abs(holding.value), default=None)
        text = liquidation_text(self.account, main) if main else ""
        return f"{main.underlying} at ${text}" if main and text else ""

    def position(self, underlying: str, kind: str = "perp") -> MarginHolding:
        """Return its largest perpetual in an underlying, or its largest holding of another kind.

        Raises:
            ValueError: it has none.
        """
        of_kind = (holding for holding in self.account.holdings if holding.kind == kind)
        if not (holdings := [holding for holding in of_kind if holding.underlying == underlying]):
            raise ValueError(f"the account has no position in {underlying}")
        return max(holdings, key=lambda holding: abs(holding.value))

    def is_hedged_within(self, underlying: str) -> bool:
        """Return whether its coins offset more than half of its perpetuals in an underlying."""
        held = [one for one in self.account.holdings if one.underlying == underlying]
        perps = sum((one.size for one in held if one.kind == "perp"), ZERO)
        return abs(self.account.size_of(underlying)) * 2 < abs(perps)

    def reduced_by(self, source_id: str) -> MarginHolding:
        """Return the holding that one of its `reductions` or `sales` shrinks."""
        kind = "spot" if source_id.startswith(SELL) else "perp"
        return self.position(source_id.partition(" ")[2], kind)

    def spare_margin(self) -> int:
        """Return the amount that can leave the account without bringing it near any trigger."""
        return max(micro(min(self.excess_margin(), self.account.withdrawable)), 0)

    def excess_margin(self) -> Decimal:
        """Return the dollars beyond those that keep it clear of any trigger; negative if fewer."""
        # `levels` lists (seconds that funds need to arrive, trigger) in ascending order.
        # Keep the highest trigger, plus the step by which a rescue exceeds its trigger.
        keep = distance_at(self.rule.levels[-1][1] + self.rule.step_ppm)
        return self.account.surplus(self.account.adverse_moves(keep))

    def needs(self, source: FundingSource, target_ppm: int) -> int:
        """Return the margin to add, or the value of the position to close, to reach a target."""
        moves = self.account.adverse_moves(distance_at(target_ppm))
        missing = max(-self.account.surplus(moves), ZERO) if self.debt else ZERO
        if source.method is RescueMethod.UNWIND and missing:
            holding = self.position(source.underlying)
            move, value = moves[holding.underlying], abs(holding.value)
            # The surplus that closing the whole position adds: its margin and its loss, less fees.
            relief = holding.margin(move)[0] - holding.value * move - value * source.cost_ppm / PPM
            missing = min(missing * value / relief, value) if relief > 0 else ZERO
            if self.account.isolated and missing < value:
                missing = min(missing, value * self._closable_fraction())
        return -micro(-missing)  # µUSD, rounded up

    def _closable_fraction(self) -> Decimal:
        """Return how much of an isolated position one order may close.

        A venue may take the order's slippage from the margin of the remaining part. That part must
        survive until the released margin is back.
        """
        distance = max(self.account.distance or ZERO, ZERO)
        slippage = Decimal(REDUCE_PPM) / PPM + Decimal(self.swing) * SLIPPAGE_PER_SWING
        return max(distance / (distance + slippage), MIN_FRACTION)

    def after(self, source: FundingSource, amount: int) -> int:
        """Return the health factor after adding margin or closing part of a position."""
        account, dollars = self.account, Decimal(amount) / PPM
        if source.method is not RescueMethod.UNWIND:
            return MarginState(replace(account, equity=account.equity + dollars)).health_ppm
        if self.loses_margin or self.outdated:
            return self.health_ppm
        closed = self.position(source.underlying)
        remaining_fraction = max(1 - dollars / abs(closed.value), ZERO)
        holdings = tuple(
            replace(holding, size=holding.size * remaining_fraction)
            if holding is closed
            else holding
            for holding in account.holdings
        )
        equity = account.equity - dollars * source.cost_ppm / PPM
        return MarginState(replace(account, holdings=holdings, equity=equity)).health_ppm

    def shocked(self, fall_ppm: int) -> MarginState:
        """Return the account after every underlying has moved against it by a fraction."""
        moves = self.account.adverse_moves(Decimal(fall_ppm) / PPM)
        return replace(self, account=self.account.moved(moves))

    def reductions(self, unusable: str = "") -> tuple[FundingSource, ...]:
        """Return a source for each position that an order could reduce."""
        account = self.account
        unusable = account.unsupported or unusable
        return tuple(
            FundingSource(
                RescueMethod.UNWIND,
                f"reduce {name}",
                f"a reduction of the {name} position",
                -micro(-abs(self.position(name).value)),
                REDUCE_S,
                cost_ppm=REDUCE_PPM,
                unusable=unusable,
                underlying=name,
                wording=f"close {{amount}} of the {name} position",
            )
            for name in dict.fromkeys(
                holding.underlying for holding in account.holdings if holding.kind == "perp"
            )
        )

    def sales(self, unusable: str = "") -> tuple[FundingSource, ...]:
        """Return a source for each of its coins. Only a group's other side makes the guard sell."""
        return tuple(
            FundingSource(
                RescueMethod.UNWIND, SELL + coin.underlying, f"a sale of {coin.symbol}",
                -micro(-coin.value), REDUCE_S, cost_ppm=REDUCE_PPM,
                unusable=self.account.unsupported or unusable, underlying=coin.underlying,
                wording=f"sell {{amount}} of {coin.symbol}",
            )
            for coin in self.account.holdings
            if coin.kind == "spot" and coin.underlying and coin.value > 0
            and coin is self.position(coin.underlying, "spot")
        )  # fmt: skip


def margin_account_of(state: AccountState) -> MarginAccount | None:
    """Return a loan or a margin account in the common model; None for a plug-in's own state."""
    if isinstance(state, Position):
        return loan_account(state.place, "loan", state.collaterals, state.debts)
    return state.account if isinstance(state, MarginState) else None
