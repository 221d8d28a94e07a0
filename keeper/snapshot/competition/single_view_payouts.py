"""Pay the reward pools as rule sets 1 to 5 do.

They pay in one view, in settlement assets only, and forget the members' views when the committee
changes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from keeper.common.rewards import participation, pool_shares
from keeper.common.units import PPM, ChainId
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.contracts.records.vault import balance
from keeper.snapshot.bounds import Queues
from keeper.snapshot.clearing.balances import min_transfer
from keeper.snapshot.competition.payout_state import (
    PayoutState,
    entitlements,
    reward_transfer,
)
from keeper.snapshot.competition.track_records import (
    add_executions,
)
from keeper.snapshot.decision_fields import TransferFields, fields_of
from keeper.snapshot.decisions import Context, Decision


@dataclass(frozen=True, slots=True)
class Payment:
    """One transfer of a pool and what it is worth, µUSD."""

    keeper: bytes
    value: int
    decision: Decision


def pay_in_one_view(
    context: Context, before: PayoutState, period: int, limit: int
) -> tuple[PayoutState, tuple[Decision, ...]]:
    """Count this view, and make up to `limit` payments if it is the first of its period."""
    size = len(context.members)
    bitmap = sum(1 << observation.member for observation in context.observed)
    same_committee = before.epoch == context.epoch and len(before.counts) == size
    counts = before.counts if same_committee else (0,) * size
    participated = participation((bitmap,), size)
    total_counts = tuple(a + b for a, b in zip(counts, participated, strict=True))
    if period <= before.window:
        after = replace(before, epoch=context.epoch, counts=total_counts)
        return after, ()
    refunded = dict(before.refunded)
    earnings = entitlements(
        before, add_executions(context, before.track_records, pruning_chains=False)
    )
    pools = (
        (SystemAccount.COMMITTEE, dict(zip(context.members, total_counts, strict=True)), False),
        (SystemAccount.PROTOCOL, earnings.refunds, True),
        (SystemAccount.CONSISTENCY, earnings.reliability, False),
    )
    queues = Queues(context, "Transfer", limit)
    all_payments: list[Payment] = []
    paid: dict[SystemAccount, list[Payment]] = {}
    for pool, weights, capped in pools:
        first = before.nonce + len(all_payments)
        paid[pool] = _pay(context, queues, pool, weights, first, capped)
        all_payments += paid[pool]
    for payment in paid[SystemAccount.PROTOCOL]:
        refunded[payment.keeper] = refunded.get(payment.keeper, 0) + payment.value
    left = (0,) * size if paid[SystemAccount.COMMITTEE] else total_counts
    nonce = before.nonce + len(all_payments)
    after = PayoutState(
        context.epoch, left, period, nonce, tuple(sorted(refunded.items())), before.track_records
    )
    decisions = sorted(
        (payment.decision for payment in all_payments), key=lambda decision: decision.order
    )
    return after, tuple(decisions)


def _pay(
    context: Context,
    queues: Queues,
    pool: SystemAccount,
    weights: Mapping[bytes, int],
    nonce: int,
    capped: bool,
) -> list[Payment]:
    """Return payments of one pool by weight, from every vault.

    Args:
        context: the view's inputs.
        queues: the places for transfers.
        pool: the paying account.
        weights: keeper → share; if `capped`, the µUSD it is owed and never paid more than.
        nonce: the number of the first payment.
        capped: whether the weights are debts.
    """
    account, left = system_account(context.network, pool), dict(weights)
    assets = context.parameters.clearing.settlement_assets
    payments: list[Payment] = []
    for spec, records in context.vaults_at_cut():
        vault = spec.vault
        minimum = max(context.parameters.clearing.transfer_minimum, min_transfer(context, spec.id))
        units = {t.address: 10**t.decimals for t in spec.tokens if t.asset in assets}
        for token in sorted(units):
            if not (held := balance(spec, records, account, token)):
                continue
            free = max(0, held - _in_flight(context, (spec.id, vault, token), account))
            free_value = free * PPM // units[token]
            shares = pool_shares(
                min(free_value, sum(left.values())) if capped else free_value, left
            )
            for keeper, value in shares.items():
                if value >= minimum and queues.take(spec.id):
                    to = context.network.account(keeper)
                    place, amount = (spec.id, vault, token), value * units[token] // PPM
                    decision = reward_transfer(
                        context, place, account, to, amount, nonce + len(payments)
                    )
                    payments.append(Payment(keeper, value, decision))
                    left[keeper] -= value if capped else 0
    return payments


def _in_flight(context: Context, place: tuple[ChainId, bytes, bytes], account: bytes) -> int:
    """Return the amount of one vault token that unexecuted transfers take from a pool."""
    return sum(
        transfer.amount
        for decision in context.outstanding
        if decision.kind == "Transfer"
        and (transfer := fields_of(decision, TransferFields)).account == account
        and (decision.chain, decision.contract, transfer.token) == place
    )
