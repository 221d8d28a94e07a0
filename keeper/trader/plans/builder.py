"""Collect the steps and notes of one intent, and add up their cost. Nothing is sent."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from keeper.trader.account import newest
from keeper.trader.account.state import MarginAccountState
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.intents.intent import IntentStep, TraderIntent
from keeper.trader.intents.steps import (
    PaymentTerms,
    UnwindTerms,
    WithdrawalTerms,
    read_step,
)
from keeper.trader.intents.transfers.choice import RouteOption
from keeper.trader.intents.transfers.routing import (
    RoutePreference,
)
from keeper.trader.plans.preview import step_duration_s
from keeper.trader.vault import settler
from keeper.trader.venue.holdings import credit_warnings, flow_warnings, pending_notes
from keeper.trader.venue.trigger_review import TriggerReview


@dataclass
class PlanBuilder:
    """Builds one intent. With `check`, it refuses steps that the estimated margin cannot cover."""

    connection: Connection
    check: bool
    steps: list[IntentStep] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    fees_uusd: int = 0
    api: Sequence[str] = ()
    preference: RoutePreference = field(default_factory=RoutePreference)
    routes: list[RouteOption] = field(default_factory=list)
    cautions: list[str] = field(default_factory=list)

    @cached_property
    def prices(self) -> dict[bytes, int]:
        """The median of each market's feeds."""
        return newest.prices(self.connection)

    @cached_property
    def statement(self) -> Statement:
        """The account, which one plan reads once."""
        return read_statement(self.connection)

    def warn(self, caution: str) -> None:
        """Add a note that is a caution, unless it is empty."""
        if caution:
            self.notes.append(caution)
            self.cautions.append(caution)

    def add_review(self, review: TriggerReview) -> None:
        """Add the notes on the account's triggers."""
        for caution in review.cautions:
            self.warn(caution)
        self.notes += review.notes

    def add_pending(self, state: MarginAccountState) -> None:
        """Name the trades that will change the account beside this plan."""
        cautions = [*flow_warnings(state.pending), *credit_warnings(state)]
        self.add_review(TriggerReview(pending_notes(state.pending), cautions))

    def _finish(self, kind: str, goal: str) -> TraderIntent:
        gas = 0
        for step in self.steps:
            typed = read_step(step)
            step.expected_s = step.expected_s or step_duration_s(
                self.connection, typed, check=self.check
            )
            if isinstance(typed.terms, PaymentTerms):  # the router has priced and checked it
                gas += typed.terms.gas_uusd
                self.fees_uusd += typed.terms.fee_uusd
            elif step.chain:
                chain = self.connection.chain(step.chain)
                parts = typed.terms.schedule if isinstance(typed.terms, WithdrawalTerms) else None
                cost = settler.gas_cost(self.connection, chain, step.action, self.prices)
                rounds = typed.terms.rounds if isinstance(typed.terms, UnwindTerms) else 1
                gas += cost * (len(parts) if parts else rounds)
                if not self.connection.gas_balance(chain.id):
                    raise RefusedError(
                        "the wallet has no native token to pay for gas",
                        where=f"chain {chain.id}",
                        remedy="fund it; on a devnet, run `keeper devnet fund ADDRESS`",
                    )
        notes = list(dict.fromkeys(self.notes))
        return TraderIntent(
            kind,
            goal,
            self.steps,
            self.fees_uusd,
            gas,
            notes,
            index=self.connection.index,
            expected_s=sum(step.expected_s for step in self.steps),
            routes=self.routes,
            cautions=list(dict.fromkeys(self.cautions)),
        )
