"""Model a loan: its health factor, and how prices and repayments change it. No I/O.

    health factor h = Σ collateral value · liquidation threshold / debt D

    x = D · (1 − h/t)                  repayment that raises h to a target t
    x = D · (t − h) / (t − l·(1 + c))  the same by selling collateral of threshold l at a cost c
    x = D · (t − h) / l                the same by adding collateral of threshold l

Values are µUSD and ratios are ppm. Needed amounts are rounded up. A repayment by selling collateral
is an unwind. The `rule` holds the trigger levels: the health factors at which the guard acts.

`NO_DEBT` is the very large health factor that stands for an account without debt.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from keeper.bridges.known import chain_name
from keeper.common.formatting import ratio
from keeper.common.units import NO_DEBT, PPM, ChainId, ceil_div, ppm_ceil
from keeper.venues.loans.liquidation_price import LiquidatingMove, liquidating_move, price_group
from keeper.venues.loans.shock import Shock, shock_of
from keeper.venues.loans.trigger import TriggerRule, weighted_rule

REPAID_PPM = 1_000 * PPM
"""The health factor from which a loan counts as repaid. A repayment often leaves some interest."""
CORRELATED_THRESHOLD_PPM = 900_000
"""The liquidation threshold from which collateral can count as tracking its debt."""
_VOLATILE_GROUPS = ("ETH", "BTC")
"""An unrelated token, such as gold, can have a price near theirs by chance."""


class LoanFunds(Protocol):
    """Funds that raise a loan's health factor."""

    @property
    def sells_collateral(self) -> bool:
        """Whether they come from a sale of the loan's own collateral."""
        ...

    @property
    def threshold_ppm(self) -> int:
        """The liquidation threshold of the collateral that they sell or add."""
        ...

    @property
    def taken_ppm(self) -> int:
        """The collateral that a sale takes beyond its amount."""
        ...


@dataclass(frozen=True, slots=True)
class DisplayedLeg:
    """One holding of an account, for display. `value` is negative for a debt or a short."""

    place: str
    kind: str
    amount: str
    value: int


@dataclass(frozen=True, slots=True)
class TokenPosition:
    """One token that a position owes or holds as collateral.

    Args:
        token: its address.
        symbol, decimals: of the token.
        amount: in the token's smallest unit.
        price: of a whole token in 10**-8 USD, by the venue's oracle.
        threshold_ppm: the liquidation threshold of a collateral; 0 for a debt.
        blocked_reason: why the venue does not accept the token now, or an empty string.
        contract: where a debt is repaid and liquidated, if that is not the market's contract.
        shares: the venue's measure of a debt, which interest does not change; 0 if unknown.
    """

    token: bytes
    symbol: str
    decimals: int
    amount: int
    price: int
    threshold_ppm: int = 0
    blocked_reason: str = ""
    contract: bytes = b""
    shares: int = field(default=0, compare=False)

    @property
    def value(self) -> int:
        """Its value in µUSD, rounded down."""
        return self.value_of(self.amount)

    def value_of(self, units: int) -> int:
        """Convert an amount of the token to µUSD, rounding down."""
        # The extra 2 decimals convert from 10**-8 USD to µUSD.
        value: int = units * self.price // 10 ** (self.decimals + 2)
        return value

    def units(self, value: int) -> int:
        """Convert µUSD to an amount of the token, rounding up."""
        return ceil_div(value * 10 ** (self.decimals + 2), self.price) if self.price else 0


@dataclass(frozen=True, slots=True)
class Position:
    """One account in one lending market.

    Args:
        owner: its address.
        chain: where the market is.
        health_ppm: the health factor, which is 1 where the loan can first be liquidated.
        debts, collaterals: largest first.
        penalty_ppm: the liquidation penalty, as a fraction of the repaid debt.
        withdraw_first: symbols of collateral with a loan-to-value of zero. While such collateral is
            enabled and there is debt, Aave releases no other collateral. Anyone can donate it.
        protocol: the market's name, for people.
        fixed_rule: replaces the trigger levels that the collateral would get.
        is_reloading: `debts` and `collaterals` may be those of an earlier block. The next reading
            loads them again.
        block: the number of the block that was read, or 0 if it is unknown.
        chain_scale_ppm: the health factor that contracts compute, divided by `health_ppm`. It is
            above 1 for a loan that can be pre-liquidated.
        warning: why the loan may be nearer to a liquidation than it seems, or an empty string.
    """

    owner: bytes
    chain: ChainId
    health_ppm: int
    debts: tuple[TokenPosition, ...]
    collaterals: tuple[TokenPosition, ...]
    penalty_ppm: int = 50_000
    withdraw_first: tuple[str, ...] = ()
    protocol: str = ""
    fixed_rule: TriggerRule | None = None
    is_reloading: bool = False
    block: int = field(default=0, compare=False)
    chain_scale_ppm: int = PPM
    warning: str = ""
    debt: int = field(init=False)
    rule: TriggerRule = field(init=False)
    _move: list[LiquidatingMove | None] = field(
        init=False, default_factory=list, compare=False, repr=False
    )
    _shock: list[Shock] = field(init=False, default_factory=list, compare=False, repr=False)
    """These cache `liquidating_move` and `shock`, which every status of the account uses."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "debt", _value(self.debts))
        rule = self.fixed_rule or weighted_rule(self._correlated_percent())
        object.__setattr__(self, "rule", rule)

    def _correlated_percent(self) -> int:
        """Return the share of the debt that collateral which tracks it secures, at its threshold.

        More collateral of any kind never lowers the share, and therefore never raises a level.
        """
        held = [part for part in self.collaterals if part.threshold_ppm >= CORRELATED_THRESHOLD_PPM]
        if not held:
            return 0
        if not self.debt:
            return 100 if 2 * _value(held) > _value(self.collaterals) else 0
        secured = max(
            min(
                sum(part.value * part.threshold_ppm for part in _tracking(held, debt)) // PPM,
                _value(_tracking(self.debts, debt)),
            )
            for debt in self.debts
        )
        return (100 * secured + self.debt // 2) // self.debt

    def on_chain(self, health_ppm: int) -> int:
        """Convert a health factor to a bound for an order or a contract call, rounding up."""
        return ppm_ceil(health_ppm, self.chain_scale_ppm) if health_ppm < NO_DEBT else health_ppm

    def from_chain(self, bound_ppm: int) -> int:
        """Convert an order's bound to a health factor, rounding down; `NO_DEBT` for no bound."""
        return bound_ppm * PPM // self.chain_scale_ppm if bound_ppm < NO_DEBT else NO_DEBT

    @property
    def is_repaid(self) -> bool:
        """Whether this reading shows no debt."""
        return not self.debts or self.health_ppm >= REPAID_PPM

    @property
    def at_stake(self) -> int:
        """The penalty of liquidating the whole debt."""
        return self.debt * self.penalty_ppm // PPM

    def withdrawal_blocker(self, symbol: str) -> str:
        """Return why the venue releases no part of a collateral, or an empty string."""
        return "" if symbol in self.withdraw_first else self.advice

    @property
    def advice(self) -> str:
        """A change that the owner should make at the venue, or an empty string."""
        if not self.withdraw_first or len(self.withdraw_first) == len(self.collaterals):
            return ""
        return (
            f"{' and '.join(self.withdraw_first)} is enabled as collateral with a loan-to-value of"
            f" zero. {self.unblocking_step}: until then, the venue releases no other collateral"
            " while there is debt"
        )

    @property
    def unblocking_step(self) -> str:
        """How the owner can disable `withdraw_first` without taking the loan below its trigger."""
        weights = {part.symbol: part.value * part.threshold_ppm for part in self.collaterals}
        kept = sum(weight for name, weight in weights.items() if name not in self.withdraw_first)
        names = " and ".join(self.withdraw_first)
        level_ppm = self.rule.level(0)
        if self.health_ppm * kept >= level_ppm * sum(weights.values()):
            return f"Disable {names} as collateral"
        return (
            f"Repay debt until the health factor without {names} is {ratio(level_ppm)}, and only"
            f" then disable {names} as collateral"
        )

    @property
    def place(self) -> str:
        """The protocol and the chain."""
        return f"{self.protocol} on {chain_name(self.chain)}"

    @property
    def legs(self) -> list[DisplayedLeg]:
        """Its collateral and its debts."""
        parts = [(part, "collateral", part.value) for part in self.collaterals]
        parts += [(part, "debt", -part.value) for part in self.debts]
        return [
            DisplayedLeg(
                chain_name(self.chain),
                kind,
                f"{part.amount / 10**part.decimals:,.4f} {part.symbol}",
                value,
            )
            for part, kind, value in parts
        ]

    @property
    def liquidating_move(self) -> LiquidatingMove | None:
        """The smallest move of one asset's price that liquidates it."""
        if self.health_ppm >= NO_DEBT:
            return None
        if not self._move:
            self._move.append(liquidating_move(self.collaterals, self.debts, self.health_ppm))
        return self._move[0]

    @property
    def liquidation_price(self) -> str:
        """That move as text, with the price and the direction."""
        move = self.liquidating_move
        return move.text if move else ""

    def needs(self, source: LoanFunds, target_ppm: int) -> int:
        """Return the amount from a source that reaches a health factor, or repays all debt."""
        if adds_collateral(source):
            return ceil_div(self.debt * max(target_ppm - self.health_ppm, 0), source.threshold_ppm)
        sold = source.threshold_ppm if source.sells_collateral else 0
        return to_unwind(self.debt, self.health_ppm, target_ppm, sold, source.taken_ppm)

    def after(self, source: LoanFunds, amount: int) -> int:
        """Return the health factor after using an amount from a source, rounded down."""
        if adds_collateral(source) and self.debt:
            return min(self.health_ppm + amount * source.threshold_ppm // self.debt, NO_DEBT)
        if amount >= self.debt or self.health_ppm >= NO_DEBT:
            return NO_DEBT
        sold = source.threshold_ppm if source.sells_collateral else 0
        weighted = self.health_ppm * self.debt - amount * ppm_ceil(sold, PPM + source.taken_ppm)
        return max(weighted, 0) // (self.debt - amount)

    @property
    def shock(self) -> Shock:
        """The price move that harms it."""
        if not self._shock:
            move = self.liquidating_move
            self._shock.append(shock_of(self.collaterals, self.debts, self.health_ppm, move))
        return self._shock[0]

    def _left_at(self, level_ppm: int) -> int:
        is_above = self.debt and level_ppm < self.health_ppm < NO_DEBT
        return max(self.shock.exposure.left_at(level_ppm), 1) if is_above else PPM

    def debt_at(self, level_ppm: int) -> int:
        """Return its debt in µUSD once its shock has lowered the health factor to a level."""
        if (left := self._left_at(level_ppm)) == PPM:
            return self.debt
        return self.shock.to_dollars(self.shock.exposure.debt_at(left), left)

    def price_at(self, symbol: str, level_ppm: int) -> int:
        """Return a token's price against the debt at a lower health factor, in ppm of today's."""
        if not symbol or (left := self._left_at(level_ppm)) == PPM:
            return PPM
        price = left if self.shock.falls(symbol) else PPM
        return price * self.debt // max(self.shock.exposure.debt_at(left), 1)

    def at_health(self, level_ppm: int) -> Position:
        """Return the position at the prices that lower its health factor to a level."""
        return self.shocked(PPM - self._left_at(level_ppm))

    def shocked(self, fall_ppm: int) -> Position:
        """Return the position at the prices after a fall; `shock.py` says which move."""
        if self.health_ppm >= NO_DEBT or not (fall_ppm and self.debt):
            return self
        shock, left = self.shock, PPM - fall_ppm
        debts, collaterals = (
            tuple(replace(part, price=shock.moved(part.symbol, part.price, left)) for part in parts)
            for parts in (self.debts, self.collaterals)
        )
        health = shock.exposure.health_at(left)
        return replace(self, health_ppm=health, debts=debts, collaterals=collaterals)


def _value(parts: Sequence[TokenPosition]) -> int:
    return sum(part.value for part in parts)


def _tracking(parts: Sequence[TokenPosition], debt: TokenPosition) -> list[TokenPosition]:
    return [part for part in parts if _move_together(part, debt)]


def _move_together(one: TokenPosition, other: TokenPosition) -> bool:
    """Return whether two tokens share a price group, or have prices within a factor of two.

    The prices identify an unknown stablecoin. Beside ether or bitcoin, the symbol must name it too.
    """
    groups = {price_group(one.symbol), price_group(other.symbol)}
    if len(groups) == 1:
        return True
    symbols = one.symbol.upper(), other.symbol.upper()
    if any(name in groups and name not in text for name in _VOLATILE_GROUPS for text in symbols):
        return False
    return max(one.price, other.price) < 2 * min(one.price, other.price)


def adds_collateral(source: LoanFunds) -> bool:
    """Return whether a source's funds become collateral instead of repaying debt."""
    return not source.sells_collateral and source.threshold_ppm > 0


def to_unwind(
    debt: int, health_ppm: int, target_ppm: int, threshold_ppm: int, cost_ppm: int
) -> int:
    """Return the debt to repay by selling collateral to reach a target; all if no part suffices.

    With a threshold of 0, no collateral is lost, and the result is that of a plain repayment.
    """
    if health_ppm >= target_ppm:
        return 0
    lost = ceil_div(threshold_ppm * (PPM + cost_ppm), PPM)
    if target_ppm <= lost:
        return debt
    return min(debt, ceil_div(debt * (target_ppm - health_ppm), target_ppm - lost))


def find_token(parts: Sequence[TokenPosition], token: bytes) -> TokenPosition | None:
    """Return the part of a position that is in a token."""
    return next((part for part in parts if part.token == token), None)
