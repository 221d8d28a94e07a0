"""The result of a rehearsal on forks. The field names are the keys of `--json`."""

from dataclasses import dataclass

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio
from keeper.common.units import NO_DEBT, PPM

NOT_SHOWN = (
    "a fall that is faster than a rescue: here the price waits for each one",
    "rival liquidators, full blocks, outages, and a rollup's data fee",
    "the time, fees and limits of a bridge's service: a local stand-in answers at once",
    "liquidity that leaves pools and vaults in a crash",
    "whether your keeper runs, can sign and can notify you: `keeper doctor` checks that",
)


@dataclass(frozen=True, slots=True)
class RehearsedLoan:
    """One loan. A health factor is None without debt.

    Args:
        venue, name: its `--venue`, and its name for people.
        health_before_ppm, lowest_health_ppm, health_after_ppm: as read from the fork.
        repaid_uusd: the fall of its debt, at the last prices.
        rescues: how many rescues took effect, transfers included.
        protection, reason: the keeper's last verdict.
        unguarded_health_ppm: its health factor at the last prices if nobody had acted.
        unguarded_liquidated_uusd, unguarded_loss_uusd: the debt that the first liquidation may then
            repay, and its penalty. They are computed from the venue's rules.
        missed_stop: the price is at its stop loss, which has not sold.
    """

    venue: str
    name: str
    health_before_ppm: int
    lowest_health_ppm: int
    health_after_ppm: int | None
    repaid_uusd: int
    rescues: int
    protection: str
    reason: str
    unguarded_health_ppm: int
    unguarded_liquidated_uusd: int
    unguarded_loss_uusd: int
    missed_stop: bool = False

    @property
    def survived(self) -> bool:
        """Whether nobody could liquidate it at any time."""
        return self.lowest_health_ppm >= PPM

    def rows(self) -> list[tuple[str, str]]:
        """Return it for people."""
        after = NO_DEBT if self.health_after_ppm is None else self.health_after_ppm
        verdict = "saved" if self.rescues else "not rescued, and not liquidatable in this crash"
        verdict = "NOT SOLD AT ITS STOP LOSS" if self.missed_stop else verdict
        guarded = (
            f"{verdict if self.survived else 'LIQUIDATABLE'}. Its health factor fell from"
            f" {ratio(self.health_before_ppm)} to {ratio(self.lowest_health_ppm)}, and it ended"
            f" {'at ' * (after < NO_DEBT)}{ratio(after)} with {approx_dollars(self.repaid_uusd)}"
            " repaid."
        )
        unguarded = f"its health factor is {ratio(self.unguarded_health_ppm)}."
        if self.unguarded_liquidated_uusd:
            unguarded += (
                f" A liquidation of {approx_dollars(self.unguarded_liquidated_uusd)} costs you"
                f" {approx_dollars(self.unguarded_loss_uusd)}."
            )
        return [
            ("loan", self.name),
            ("with the guard", guarded),
            ("without it", unguarded),
            ("afterwards", f"{self.protection}: {self.reason}"),
        ]


@dataclass(frozen=True, slots=True)
class ForkTransaction:
    """A transaction of the keeper. `raw` has no signature, so no real chain accepts it."""

    chain: int
    succeeded: bool
    gas_used: int
    fee_wei: int
    raw: str


@dataclass(frozen=True, slots=True)
class ForkReport:
    """One rehearsal.

    Args:
        ok: no loan became liquidatable or missed its stop loss, and the last rescue of none failed
            or stayed pending.
        planned_orders: the orders that were accepted only on the forks.
        blocks: the forked block of each chain.
        crash: the last prices and the fees, for people.
        events: what happened, in order.
        loans, transactions: the owner's loans with those that share their funds, and the keeper's
            transactions.
        gas_uusd, fees_uusd: the keeper's gas, and what bridges and swaps took.
        fork_calls: the forks' requests to the user's endpoints.
        warnings: how this rehearsal differs from the user's keeper.
        not_shown: what no fork can show.
    """

    ok: bool
    planned_orders: list[str]
    blocks: dict[str, int]
    crash: str
    events: list[str]
    loans: list[RehearsedLoan]
    transactions: list[ForkTransaction]
    gas_uusd: int
    fees_uusd: int
    fork_calls: int
    warnings: list[str]
    not_shown: tuple[str, ...] = NOT_SHOWN

    def rows(self) -> list[tuple[str, str]]:
        """Return it for people, without the events, which were shown as they happened."""
        gas, fees = approx_dollars(self.gas_uusd), approx_dollars(self.fees_uusd)
        is_tested = any(loan.rescues for loan in self.loans)
        success = "the guard works in this crash" if is_tested else "no rescue was tried"
        return [
            ("result", success if self.ok else "THE GUARD FAILS"),
            *(("not signed yet", f"an order to {title}") for title in self.planned_orders),
            ("crash", self.crash),
            *(row for loan in self.loans for row in loan.rows()),
            ("cost", f"{gas} for gas, and {fees} for bridges and swaps"),
            *(("warning", text) for text in self.warnings),
            *(("not shown", text) for text in self.not_shown),
        ]
