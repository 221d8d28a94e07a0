"""The built-in deleverage policy: reduce an account's positions before it can be liquidated.

When an account's health factor is below `start_ppm`, the policy reduces its perpetual positions,
largest notional first, until the health factor reaches `target_ppm`. It closes only net exposure,
because closing one side of a hedge raises the requirement.

It acts only on the accounts in its configuration, whose owners have authorised this keeper. It
opens no position, moves no collateral and makes no bid, so it is safe to leave running.

The health factor is equity / requirement. A `MarketView` is all that a policy may know, such as
accounts and prices, and `ViewIndex` looks them up by key.
"""

import hashlib
from collections import Counter
from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from keeper.common.units import PPM, ppm_ceil, symbol_text
from policies.interface.decisions import Act, Decision, PlanStep, Skip
from policies.interface.legs import PERP, Account, Leg, legs_of
from policies.interface.policy import Kind, Manifest
from policies.interface.units import Wide
from policies.interface.view import MarketView
from policies.lib import sizing
from policies.lib.view_index import ViewIndex


class DeleverageConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The operator's settings."""

    accounts: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description="Account ids (hex) whose owners let this keeper reduce them.",
            extra_json_schema={"updatable": True},
        ),
    ] = ()
    start_ppm: Annotated[
        int, msgspec.Meta(ge=1_000_000, le=3_000_000, description="Act below this health.")
    ] = 1_050_000
    target_ppm: Annotated[
        int, msgspec.Meta(ge=1_000_000, le=4_000_000, description="Health to restore.")
    ] = 1_150_000
    margin_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=1_000, le=1_000_000, description="Margin freed, as a share of the value closed."
        ),
    ] = 50_000
    cost_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0, le=100_000, description="Cost of closing, as a share of the value closed."
        ),
    ] = 1_000
    max_age_ms: Annotated[
        int, msgspec.Meta(ge=0, description="Maximum age of a price, in milliseconds.")
    ] = 60_000


def task_of(account: bytes) -> bytes:
    """Return the task id of an account's reduction. Only one is open at a time."""
    return hashlib.blake2b(b"deleverage" + account, digest_size=32).digest()


class Deleverage:
    """Reduces the positions of accounts it was given, before they can be liquidated."""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.DELEVERAGE, config=DeleverageConfig, wants=("accounts", "prices")
    )

    def __init__(self, config: DeleverageConfig | None = None) -> None:
        self.config = config or DeleverageConfig()
        self._managed_accounts = frozenset(
            bytes.fromhex(text.removeprefix("0x")) for text in self.config.accounts
        )

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per configured account whose health is below the start level."""
        index = ViewIndex(view)
        decisions: list[Decision] = [
            self._reduce(index, account)
            for account in sorted(view.accounts, key=lambda account: account.account)
            if account.account in self._managed_accounts
            and account.equity * PPM < self.config.start_ppm * account.requirement
        ]
        return decisions, state

    def _reduce(self, index: ViewIndex, account: Account) -> Decision:
        task = task_of(account.account)
        legs = [leg for leg in legs_of(account) if leg.kind == PERP and leg.size]
        if not legs:
            return Skip(task, "the account holds no position to reduce")
        price_problem = index.price_fault({leg.market for leg in legs}, self.config.max_age_ms)
        if price_problem:
            return Skip(task, price_problem)
        steps: list[PlanStep] = []
        equity, requirement = account.equity, account.requirement
        legs.sort(key=lambda leg: (-_notional(index, leg), leg.market, leg.venue))
        net, names = Counter[bytes](), []
        for leg in legs:
            net[_underlying(index, leg)] += _notional(index, leg) * (1 if leg.size > 0 else -1)
        if not any(net.values()):
            return Skip(task, "the positions are fully hedged, so the account needs collateral")
        for leg in legs:
            side, underlying = 1 if leg.size > 0 else -1, _underlying(index, leg)
            notional = min(_notional(index, leg), side * net[underlying])
            if notional <= 0:
                continue
            notional_to_close = sizing.min_close(
                equity,
                requirement,
                notional,
                self.config.margin_ppm,
                self.config.cost_ppm,
                self.config.target_ppm,
            )
            if notional_to_close <= 0:
                break
            price = index.prices[leg.market]
            size = min(
                abs(leg.size), sizing.size_for(notional_to_close, price.price, price.decimals)
            )
            net[underlying] -= side * notional_to_close
            names.append(symbol_text(leg.market))
            equity -= ppm_ceil(notional_to_close, self.config.cost_ppm)
            requirement -= notional_to_close * self.config.margin_ppm // PPM
            steps.append(
                PlanStep(
                    id=f"reduce-{len(steps)}",
                    chain=leg.chain,
                    kind="reduce",
                    venue=leg.venue,
                    # `numbers` and `blobs` are named integer and byte arguments. `Wide` is 128
                    # bits.
                    numbers=(("size", Wide(size)),),
                    blobs=(("account", account.account), ("market", leg.market)),
                )
            )
        if not steps:
            return Skip(task, f"health is already at the target of {self.config.target_ppm} ppm")
        reason = (
            f"reduce {', '.join(names)}: health {account.health_ppm} ppm,"
            f" target {self.config.target_ppm}"
        )
        size = sum(int(step.numbers[0][1]) for step in steps)
        # `price` is the bid, which is 0 here. `ttl_ms` affects only routing policies.
        return Act(task, price=0, size=Wide(size), ttl_ms=5_000, why=reason, steps=tuple(steps))


def _notional(index: ViewIndex, leg: Leg) -> int:
    price = index.prices[leg.market]
    return sizing.value_ceil(abs(leg.size), price.price, price.decimals)


def _underlying(index: ViewIndex, leg: Leg) -> bytes:
    return index.prices[leg.market].coin or leg.market
