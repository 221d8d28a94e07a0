"""Stay: who owes something cannot leave a vault by the exit rule.

    a vault shows Exit(account, ready) ─▶ position, credit or loss on any chain? ─ no ─▶ let it go
                                                    └─ yes ─▶ Stay ─▶ Vault.challenge_exit

The exit rule needs no keeper, and its vault knows the venues of its own chain only: without this, a
trader closes a losing position and takes its collateral out in one transaction, before the loss can
be cleared. An exit that was interrupted has to be begun anew, and waits its whole delay again.

The contract takes a sealed credit as evidence. This one is for the vault itself, which grants none,
so it can be used for nothing else. Source: docs/explanation/clearing.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.common.legs import LegKind
from keeper.contracts.leaves import CREDIT
from keeper.contracts.records.vault import exits
from keeper.settings.network import ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import room
from keeper.snapshot.clearing.outstanding import Place, living_limits
from keeper.snapshot.decisions import Context, Decision, DecisionRule

KIND = "Stay"
MAX_PER_VIEW = 16
"""Exits interrupted in one view, first those that are ready first: the rest soon after."""
STAY_BLOCKS = 60
"""Blocks a decision is given to reach its vault before it is sealed again."""


@dataclass(frozen=True, slots=True)
class ExitChallengeRule(DecisionRule):
    """Interrupts exits of accounts that owe something; it keeps no state of its own."""

    name: str = "stay"

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the exits to interrupt in this view."""
        leaving = [
            (spec, *exit_)
            for spec, records in context.seen_vaults()
            for exit_ in exits(spec, records)
        ]
        if not leaving:
            return b"", ()
        flying = {decision.key for decision in context.outstanding if decision.kind == KIND}
        limits = living_limits(context, context.outstanding)
        found = [
            (ready, _decision(context, spec, account, ready))
            for spec, account, ready in leaving
            if _owes(context, account, limits.get(account, {}))
        ]
        found = [one for one in found if one[1].key not in flying]
        found.sort(key=lambda one: (one[0], one[1].key))
        made = [decision for _, decision in found[: room(context, KIND, MAX_PER_VIEW)]]
        return b"", tuple(sorted(made, key=lambda decision: decision.order))


def _owes(context: Context, account: bytes, limits: Mapping[Place, int]) -> bool:
    """Return whether an account has a position, a credit for one, a debt, or an uncleared loss."""
    legs = context.legs.get(account, ())
    if any(limits.values()) or any(leg.size for leg in legs if leg.kind is not LegKind.COLLATERAL):
        return True
    unsettled = sum(leg.quote for leg in legs if leg.kind is LegKind.PERP)
    return unsettled <= -context.parameters.clearing.transfer_minimum


def _decision(context: Context, spec: ChainSpec, account: bytes, ready: int) -> Decision:
    vault = spec.contract("Vault")
    assert vault is not None, f"chain {spec.id} has no vault"
    credit = (account, 1, ready, 0)
    return Decision(
        kind=KIND,
        chain=spec.id,
        contract=vault,
        key=spec.id.to_bytes(8, "big") + account + ready.to_bytes(8, "big") + vault,
        leaf=CREDIT.leaf(context.network.id, context.epoch, spec.id, vault, *credit),
        fields=(spec.id, vault, *credit),
        expiry=clock.errand(context, spec.id, STAY_BLOCKS),
    )
