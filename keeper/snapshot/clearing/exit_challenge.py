"""Challenge the exit of an account that has obligations. The decision kind is `Stay`.

    a vault shows Exit(account, ready) ─▶ position, credit or loss on any chain? ─ no ─▶ allow it
                                                └─ yes ─▶ Stay ─▶ Vault.challenge_exit

A vault knows only the venues of its own chain. Without this rule, a trader could close a losing
position and withdraw its collateral in one transaction, before the loss is settled. A challenged
exit must be restarted and waits its whole delay again.

The contract accepts a sealed credit as evidence. This credit is addressed to the vault, which
grants none, so it has no other use. See docs/explanation/clearing.md.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from keeper.common.legs import Leg, LegKind
from keeper.contracts.leaves import CREDIT_LEAF
from keeper.contracts.records.request_index import indexed_accounts
from keeper.contracts.records.vault import exits
from keeper.settings.network import ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues
from keeper.snapshot.breaker_levels import reliable_legs
from keeper.snapshot.clearing.outstanding import ActiveLimits, Place
from keeper.snapshot.clearing.write_off import collateral_value
from keeper.snapshot.decisions import Context, Decision, DecisionRule

KIND = "Stay"
MAX_PER_VIEW = 16
"""Maximum exits challenged per view, in the order of `_rank`. The rest follow in later views.

Flood: each account with $100 and a position can exit. Of the urgent exits, the smallest wait.
"""
URGENT_S = 36 * 3_600
"""An exit is urgent from this long before its ready time: half of the delay in production."""
DELIVERY_BLOCKS = 60
"""Lifetime on contracts that count blocks. An undelivered challenge is then sealed again."""


@dataclass(frozen=True, slots=True)
class ExitChallengeRule(DecisionRule):
    """Challenges the exits of accounts that have obligations. It has no state."""

    name: str = "stay"

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return this view's exit challenges."""
        open_exits = [(spec, exits(spec, records)) for spec, records in context.vaults_at_cut()]
        if not any(index for _, index in open_exits):
            return b"", ()
        # `outstanding` decisions are sealed, and neither executed nor expired.
        in_flight = {decision.key for decision in context.outstanding if decision.kind == KIND}
        # These are each account's credits by (chain, venue), including those in flight.
        limits = ActiveLimits(context, context.outstanding)
        # Anyone can start exits of empty accounts. Only one with legs or a credit can owe anything.
        all_owe = not context.parameters.clearing.transfer_minimum  # a loss of 0 then counts
        challenges = [
            (
                _rank(context, spec, account, index[account]),
                _decision(context, spec, account, index[account]),
            )
            for spec, index in open_exits
            for account in (
                index
                if all_owe
                else {*indexed_accounts(index, context.legs), *indexed_accounts(index, limits)}
            )
            if _has_obligations(context, account, limits.get(account, {}))
        ]
        challenges = [entry for entry in challenges if entry[1].key not in in_flight]
        challenges.sort(key=lambda entry: (entry[0], entry[1].key))
        decisions = Queues(context, KIND, MAX_PER_VIEW).fitting(entry[1] for entry in challenges)
        return b"", tuple(sorted(decisions, key=lambda decision: decision.order))


def without_exiting_collateral(
    context: Context, account: bytes, legs: Sequence[Leg], limits: Mapping[Place, int]
) -> Sequence[Leg]:
    """Return the legs without the collateral that an account with obligations is exiting with.

    A challenge can come too late: keepers read a successor vault only once its migration begins,
    and an exit there may be ready by then.
    """
    if not _has_obligations(context, account, limits):
        return legs
    exiting = {
        (spec.id, spec.vault)
        for spec, records in context.vaults_at_cut()
        if account in exits(spec, records)
    }
    # An unsettled result also has the vault's address as its venue.
    return [leg for leg in legs if (leg.chain, leg.venue) not in exiting or leg.quote < 0]


def _rank(context: Context, spec: ChainSpec, account: bytes, ready: int) -> tuple[int, int]:
    """Return an exit's sort key: the earliest first, but urgent ones by size.

    Otherwise more exits of small accounts than keepers can challenge would let a large one pass.
    """
    is_urgent = ready <= clock.now_on(context, spec.id) + clock.duration(context, spec.id, URGENT_S)
    return -collateral_value(context, account, spec.id) if is_urgent else 0, ready


def _has_obligations(context: Context, account: bytes, limits: Mapping[Place, int]) -> bool:
    """Return whether an account has a position, a credit for one, a debt, or an unsettled loss."""
    legs = context.legs.get(account, ())
    if any(limits.values()) or any(leg.size for leg in legs if leg.kind is not LegKind.COLLATERAL):
        return True
    if any(leg.quote < 0 for leg in legs):
        # A profit that may never be paid offsets no loss.
        legs = reliable_legs(context, context.engine, legs)
    # A perp leg of size 0 holds unsettled profit or loss in its quote.
    results = (leg for leg in legs if leg.kind is LegKind.PERP)
    unsettled = sum(leg.quote for leg in results if leg.quote < 0 or context.pool_pays(leg.chain))
    return unsettled <= -context.parameters.clearing.transfer_minimum


def _decision(context: Context, spec: ChainSpec, account: bytes, ready: int) -> Decision:
    vault = spec.contract("Vault")
    assert vault is not None, f"chain {spec.id} has no vault"
    credit = (account, 1, ready, 0)  # account, limit, nonce, expiry
    return Decision(
        kind=KIND,
        chain=spec.id,
        contract=vault,
        key=spec.id.to_bytes(8, "big") + account + ready.to_bytes(8, "big") + vault,
        leaf=CREDIT_LEAF.leaf(context.network.id, context.epoch, spec.id, vault, *credit),
        fields=(spec.id, vault, *credit),
        expiry=clock.default_expiry(context, spec.id, DELIVERY_BLOCKS),
    )
