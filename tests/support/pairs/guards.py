"""Checks that can be removed from the rules. The checker must notice each removal."""

from collections import Counter
from dataclasses import dataclass
from unittest.mock import patch

from tests.support.pairs.checker import check, pairs
from tests.support.pairs.worlds import WORLDS


@dataclass(frozen=True, kw_only=True)
class Guard:
    """A name below `keeper.snapshot.clearing`, its replacement, and the actions that need it."""

    target: str
    replacement: object
    actions: tuple[str, ...]
    world: str = "usdc"

    def violations(self) -> int:
        """Return the number of those pairs that violate the invariant without this guard."""
        world = WORLDS[self.world]
        # `create` lets a property of the class replace an attribute of its instances.
        is_property = isinstance(self.replacement, property)
        with patch(f"keeper.snapshot.clearing.{self.target}", self.replacement, create=is_property):
            return len(check(world, pairs(world, self.actions)).violations)


GUARDS = {
    "the budget counts releases in flight": Guard(
        target="budget.payments_of",
        replacement=lambda decisions: {},
        actions=("credit A", "withdraw USDC"),
    ),
    "the budget counts credits in flight": Guard(
        target="outstanding.ActiveLimits.add",
        replacement=lambda limits, decision: None,
        actions=("credit A", "withdraw USDC"),
    ),
    "the budget counts rebates in flight": Guard(
        target="outstanding.REBATE_KEY",
        replacement=b"no such key",
        actions=("credit A", "rebate"),
        world="rebates",
    ),
    "the budget counts the credit that a flow reserves": Guard(
        target="outstanding.perps.reserved_credit",
        replacement=lambda spec, records: {},
        actions=("flow A", "withdraw USDC"),
    ),
    "a credit counts the loans of its view": Guard(
        target="transfer.TransferRule.for_later_rules",
        replacement=lambda rule, context, state: context,
        actions=("credit A", "lend A"),
    ),
    "a loan counts the debt for a forged deposit": Guard(
        target="budget.Budget.new_debts",
        replacement=lambda budget, account: [],
        actions=("lend A", "lend B", "withdraw USDC"),
        world="forgery",
    ),
    "a loan counts the other loans of its view": Guard(
        target="pools.lenders.Lenders._lent",
        replacement=property(lambda lenders: Counter(), lambda lenders, value: None),
        actions=("lend A", "lend B"),
    ),
    "a loan counts the tokens of payments in flight": Guard(
        target="transfer.reserved_tokens",
        replacement=lambda context, decisions: {},
        actions=("lend A", "withdraw USDC"),
    ),
    "an exiting account gets no credit": Guard(
        target="credit.is_exiting",
        replacement=lambda context, account: False,
        actions=("credit A", "exit"),
        world="exit",
    ),
    "keepers challenge the exit of an account with a position": Guard(
        target="exit_challenge._has_obligations",
        replacement=lambda context, account, limits: False,
        actions=("open A", "exit"),
    ),
}
