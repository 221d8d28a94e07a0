"""Compute EIP-1559 fee offers for new and replacement transactions.

    first     max fee = base fee · headroom + tip    tip = median tip · `tip_ppm`, at least 1 wei
    bump      both fields ≥ old · 113 %, and ≥ the current `first_offer`
    cap       gas · max fee ≤ the request's fee cap, which rises if it blocks an urgent one
    balance   gas · max fee ≤ what the account can spend; the tip is lowered if it must be

Nodes replace a pending transaction only if both fields rise by 10 %. A rise of 13 % allows for
rounding and for clients that require 12.5 %.
"""

from dataclasses import dataclass, replace

from keeper.chain.port import Fees
from keeper.common.reasons import Reason
from keeper.common.units import PPM, Wei, ppm_ceil

MAX_GAS = 1 << 24
"""The limit of one transaction under EIP-7825. Since Ethereum's Amsterdam fork, state creation may
exceed it."""
URGENT_GAS_PPM = 2_000_000
"""An urgent call's gas limit as a share of its estimate, if it can be paid. An estimate omits the
accrual of interest in each market that the latest block has used: up to 71 % more for a vault."""


@dataclass(frozen=True, slots=True)
class FeeOffer:
    """The two fee fields of a type 2 transaction, in wei per gas."""

    tip: Wei
    max_fee: Wei


@dataclass(frozen=True, slots=True)
class FeeSchedule:
    """The fee settings of a sender.

    Args:
        tip_ppm: the first tip, as a share of the market's median tip.
        tip_floor: the minimum tip in wei per gas; nodes drop transactions without a tip.
        headroom_ppm: multiplier of the base fee; 2,000,000 covers six full blocks in a row.
        bump_ppm: the fee increase of each replacement.
        replace_after: an unmined transaction is replaced once this many blocks and this many
            seconds have passed.
        gas_ppm: gas limit as a share of the estimate.
        gas_floor: the least gas limit of an estimated transaction.
        races: whether the position within a block matters. If not, a tip above the median is
            offered only while blocks are full. On a quiet chain the median is another keeper's tip,
            and outbidding it would double it every few blocks until it exceeds the fee cap.
    """

    tip_ppm: int = PPM
    tip_floor: Wei = Wei(1)  # noqa: RUF009 a NewType of an int is immutable
    headroom_ppm: int = 2 * PPM
    bump_ppm: int = 1_130_000
    replace_after: int = 3
    gas_ppm: int = 1_250_000
    races: bool = True
    gas_floor: int = 0

    def __post_init__(self) -> None:
        if self.bump_ppm < 1_125_000:
            raise ValueError(f"a bump of {self.bump_ppm} ppm is refused by nodes")
        if self.replace_after < 1 or self.gas_ppm < PPM:
            raise ValueError(
                "replace_after must be at least one block, and gas at least the estimate"
            )


def gas_limit(estimate: int, requested: int) -> int:
    """Return the wanted gas limit, above `MAX_GAS` only if the chain's estimate is too."""
    return min(requested, MAX_GAS) if estimate <= MAX_GAS else requested


def dependent_gas(schedule: FeeSchedule, sequence_gas: int) -> int:
    """Return the gas limit of a dependent call, from the estimate for its whole sequence.

    A call is cheaper within the simulated sequence than alone, because earlier calls have already
    touched its storage. Its own share of the estimate would therefore be too low.
    """
    return ppm_ceil(sequence_gas, schedule.gas_ppm)


def cautious_fees(hint: Fees, head_base: Wei) -> Fees:
    """Return the endpoints' fee suggestion, with a base fee of at least the agreed head's."""
    return replace(hint, base=max(hint.base, head_base))


def first_offer(schedule: FeeSchedule, market: Fees) -> FeeOffer:
    """Return the opening offer.

    A tip that outbids the market gets one more wei. It then differs from the round tips of rivals,
    so the chain's client can recognise it in the fee history (`keeper.chain.evm.fees`).
    """
    share = schedule.tip_ppm if schedule.races or market.congested else min(schedule.tip_ppm, PPM)
    tip = max(ppm_ceil(market.tip, share) + (1 if share > PPM else 0), schedule.tip_floor)
    return FeeOffer(Wei(tip), Wei(ppm_ceil(market.base, schedule.headroom_ppm) + tip))


def bump(schedule: FeeSchedule, market: Fees, last: FeeOffer) -> FeeOffer:
    """Return an offer that nodes accept in place of the last one."""
    fresh = first_offer(schedule, market)
    tip = max(fresh.tip, ppm_ceil(last.tip, schedule.bump_ppm))
    return FeeOffer(
        Wei(tip), Wei(max(fresh.max_fee, ppm_ceil(last.max_fee, schedule.bump_ppm), tip))
    )


def min_bump(schedule: FeeSchedule, last: FeeOffer) -> FeeOffer:
    """Return the smallest offer that nodes accept in place of the last one."""
    tip, fee = (ppm_ceil(wei, schedule.bump_ppm) for wei in (last.tip, last.max_fee))
    return FeeOffer(Wei(tip), Wei(max(tip, fee)))


def within_cap(offer: FeeOffer, gas: int, cap: int, market: Fees) -> FeeOffer | None:
    """Return the offer lowered to the cap, or None if the cap is too low to be mined now.

    A transaction below the base fee would block its nonce and all later ones. A rollup's own fees
    also count toward the cap.
    """
    limit = max(0, cap - market.rollup_fee(gas)) // gas
    if limit < market.base + offer.tip:
        return None
    return FeeOffer(offer.tip, Wei(min(offer.max_fee, limit)))


def within_balance(
    offer: FeeOffer, gas: int, spendable: int | None, market: Fees
) -> FeeOffer | None:
    """Return the offer lowered to what the account can pay, or None if that is below the base fee.

    A node refuses a transaction whose gas limit at its max fee exceeds the balance, although less
    would be charged. `spendable` is None if the balance is not known.
    """
    if spendable is None or cost(offer, gas, market) <= spendable:
        return offer
    limit = (spendable - market.rollup_fee(gas)) // gas
    if limit <= market.base:
        return None
    return FeeOffer(Wei(min(offer.tip, limit - market.base)), Wei(limit))


def cost(offer: FeeOffer, gas: int, market: Fees) -> int:
    """Return the balance that a node requires for a transaction, apart from its value."""
    return gas * offer.max_fee + market.rollup_fee(gas)


def affordable(
    offer: FeeOffer, gas: int, cap: int, spendable: int | None, market: Fees
) -> FeeOffer | Reason:
    """Return the offer within the fee cap and the balance, or else OVER_CAP or NO_GAS."""
    capped = within_cap(offer, gas, cap, market)
    if capped is None:
        return Reason.OVER_CAP
    return within_balance(capped, gas, spendable, market) or Reason.NO_GAS
