"""The built-in protection policy: bid for the duties that this keeper can fund in one crash.

    cost = capital held for the period + probability of a miss × penalty + expected loss on a rescue

A crash triggers all loans together, and a fill is repaid only after finality, on another chain. The
policy therefore counts every duty against the funds that are on the loan's chain now. By default it
holds each order's whole budget, because an owner can borrow more and then request all of it.

An owner can cause a rescue and then cancel, which ends the premium. No premium therefore pays for
a certain loss: the fee must earn more than moving the repayment back costs, and also pay for the
gas if a rescue is due.

The bid is a rebate of everything above the cost and the minimum profit. The winner pays the second
bid, so bidding less would only lose duties that pay.
"""

from collections.abc import Sequence
from fractions import Fraction
from typing import Annotated, ClassVar

import msgspec

from keeper.common.amounts import dollars, format_units
from keeper.common.formulas.standby import RENEWAL_S, fill_fee, request_amount
from keeper.common.units import PPM, ceil_div, ppm_ceil, symbol_text
from policies.interface.decisions import Act, Decision, Skip
from policies.interface.policy import Kind, Manifest
from policies.interface.units import Wide
from policies.interface.view import Duty, MarketView
from policies.lib import sizing
from policies.lib.duties import FEE_MULTIPLE, MAX_OVERPAYMENT, RETURN_PPM, crash_need, held_needs
from policies.lib.view_index import EVERYWHERE, ViewIndex, active_stops

DAY_MS = 86_400_000
FALL_PPM = 100_000
"""The gradual fall whose rescues a bid counts. A target close to the trigger makes them many."""


class ProtectionConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The operator's settings."""

    crash_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=PPM,
            description="Fall of all collateral that the funds must cover. Below 100 %, owners"
            " who borrow more can cause a penalty.",
        ),
    ] = PPM
    holding_ppm_per_day: Annotated[
        int, msgspec.Meta(ge=0, le=PPM, description="Cost per day of funds held for a duty.")
    ] = 55
    miss_ppm_per_day: Annotated[
        int, msgspec.Meta(ge=0, le=PPM, description="Daily probability of paying a duty's penalty.")
    ] = 100
    rescue_ppm_per_day: Annotated[
        int, msgspec.Meta(ge=0, le=PPM, description="Daily probability that a loan needs a rescue.")
    ] = 10_000
    least_profit_per_day: Annotated[
        int, msgspec.Meta(ge=0, description="Minimum profit of a duty per day, in µUSD.")
    ] = 10_000
    return_ppm: Annotated[
        int, msgspec.Meta(ge=0, le=PPM, description="Cost of moving a repayment back.")
    ] = RETURN_PPM
    gas_units: Annotated[
        int,
        msgspec.Meta(ge=21_000, description="Gas of one rescue, unless recent ones used more."),
    ] = 600_000
    vaults: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description="ERC-4626 vaults (CHAIN_ID:ADDRESS) whose shares are accepted as payment.",
            extra_json_schema={"updatable": True},
        ),
    ] = ()


class Protection:
    """Bids for the duties of standby orders."""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.PROTECTION, config=ProtectionConfig, wants=("duties", "inventory", "bond_free")
    )

    def __init__(self, config: ProtectionConfig | None = None) -> None:
        self.config = config or ProtectionConfig()
        self._vaults = frozenset(vault.lower() for vault in self.config.vaults)

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return a decision on every duty in auction. The policy keeps no state."""
        offered = [duty for duty in view.duties if duty.auctioned]
        if any(breaker.scope == EVERYWHERE for breaker in active_stops(view)):
            return [Skip(duty.order, "a breaker stops everything") for duty in offered], b""
        index = ViewIndex(view)
        priced = [(duty, self._bid(index, duty)) for duty in offered]
        decisions: list[Decision] = [bid for _, bid in priced if isinstance(bid, Skip)]
        bids = [(duty, bid) for duty, bid in priced if isinstance(bid, Act)]
        # Renewals come first, because they need no further funds or bond. Then the best return.
        bids.sort(key=lambda pair: (not pair[0].held, -_yield_of(pair[1]), pair[0].order))
        committed, bond = held_needs(view.duties, self.config.crash_ppm), view.bond_free
        # If the funds have shrunk, as many duties are renewed as they still cover. A view offers
        # only some renewals, so the other duties that are about to end do not count.
        horizon_ms = view.now_ms + RENEWAL_S * 1000
        renewed = held_needs(
            (duty for duty in view.duties if not duty.auctioned and duty.end_ms > horizon_ms),
            self.config.crash_ppm,
        )
        for duty, bid in bids:
            key = (duty.chain, duty.asset)
            needs, lock = (renewed, 0) if duty.held else (committed, duty.penalty)
            total = needs[key] + bid.size
            if total > index.free(*key):
                needed, free = (_amount(index, duty, units) for units in (total, index.free(*key)))
                why = (
                    f"a crash would take {needed} on chain {duty.chain}, and {free} are unreserved"
                )
                decisions.append(Skip(duty.order, why))
            elif lock > bond:
                why = f"the penalty of {dollars(lock)} is above the free bond of {dollars(bond)}"
                decisions.append(Skip(duty.order, why))
            else:
                needs[key], bond = total, bond - lock
                decisions.append(bid)
        return decisions, b""

    def _bid(self, index: ViewIndex, duty: Duty) -> Act | Skip:
        """Return the bid for one duty, without regard to the others."""
        config = self.config
        vault = f"{duty.funding_chain}:0x{duty.vault.hex()}"
        if duty.vault and vault not in self._vaults:
            return Skip(duty.order, f"the lock holds shares of {vault}, which is not in `vaults`")
        price = index.prices.get(duty.asset)
        gas = index.gas_cost(duty.chain, max(config.gas_units, duty.gas_units))
        if price is None or price.price <= 0 or gas is None:
            return Skip(duty.order, "the debt's asset or the gas of its chain has no price")

        def value(amount: int) -> int:
            return sizing.value_ceil(amount, price.price, price.decimals)

        def for_period(per_day: int) -> int:
            return ceil_div(per_day * (duty.end_ms - duty.start_ms), DAY_MS)

        need = crash_need(duty, config.crash_ppm)
        return_ppm = config.return_ppm if duty.funding_chain != duty.chain else 0
        if duty.fee_ppm < (least_ppm := FEE_MULTIPLE * return_ppm):
            fees = f"{duty.fee_ppm / 10_000:g} % is less than {least_ppm / 10_000:g} %"
            return Skip(duty.order, f"the fee of {fees}, which moving funds back requires")
        if duty.health_ppm and duty.minimum > MAX_OVERPAYMENT * duty.debt:
            smallest, debt = (_amount(index, duty, units) for units in (duty.minimum, duty.debt))
            return Skip(duty.order, f"the smallest rescue is {smallest}, and the debt only {debt}")

        def loss_on(rescue: int) -> int:
            return max(
                0, gas + value(ppm_ceil(rescue, return_ppm) - fill_fee(rescue, duty.fee_ppm))
            )

        is_due = duty.debt and 0 < duty.health_ppm < duty.below_ppm
        if is_due and (certain := loss_on(_rescue_at(duty, duty.health_ppm))):
            return Skip(duty.order, f"a rescue is due now, and would lose {dollars(certain)}")
        loss = loss_on(_rescue_at(duty, duty.below_ppm)) * _rescues(duty)
        cost = for_period(
            ppm_ceil(value(need), config.holding_ppm_per_day)
            + ppm_ceil(duty.penalty, config.miss_ppm_per_day)
            + ppm_ceil(loss, config.rescue_ppm_per_day)
        )
        least = cost + for_period(config.least_profit_per_day)
        if duty.premium < least:
            why = f"the premium of {dollars(duty.premium)} is less than {dollars(least)}"
            return Skip(duty.order, why)
        return Act(
            task=duty.order,
            price=duty.premium - least,
            size=Wide(need),  # `Wide` is a 128-bit integer
            ttl_ms=duty.end_ms - duty.start_ms,
            why=f"hold {_amount(index, duty, need)} on chain {duty.chain} for {dollars(least)}",
            profit=duty.premium - cost,
        )


def _amount(index: ViewIndex, duty: Duty, units: int) -> str:
    return f"{format_units(units, index.prices[duty.asset].decimals)} {symbol_text(duty.asset)}"


def _rescue_at(duty: Duty, health_ppm: int) -> int:
    """Return a rescue's amount at a health factor, or the smallest one if the debt is unknown."""
    debt = duty.debt or duty.minimum
    return request_amount(
        debt, debt, health_ppm, duty.target_ppm, minimum=duty.minimum, unspent=duty.budget
    )


def _rescues(duty: Duty) -> int:
    """Return the number of rescues in a gradual fall of `FALL_PPM`; at least one."""
    steps = FALL_PPM * duty.target_ppm // (PPM * max(1, duty.target_ppm - duty.below_ppm))
    return max(1, min(steps, duty.budget // max(1, duty.minimum)))


def _yield_of(bid: Act) -> Fraction:
    return Fraction(bid.profit, max(1, bid.size))
