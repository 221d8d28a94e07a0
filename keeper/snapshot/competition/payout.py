"""Pay out the reward pools, which auction prices fund, to members and reliable keepers.

    committee account   ─▶ members by the views that include their report of the chains
    consistency account ─▶ keepers by executions as rank 0 against no-shows, over all time
    protocol account    ─▶ winners, for the gas of their executions and half of the gas saved
                        ─▶ members, a fixed amount for every decision that they relayed
                        ─▶ members, what exceeds a reserve for these refunds

Payouts happen every `reward_ticks` time steps, as `Transfer` decisions from the pool's own vault
balances. Amounts left over by rounding or the minimum stay in the pool. A gas refund is a debt of
the protocol account, so an unpaid part carries over to the next payout.

A payout fixes the shares of every token (reward_shares.py). A share then waits until its transfer
has a place and its token a sound price. Later payouts divide only the rest.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import product

from keeper.contracts.port import Records
from keeper.contracts.records.events import leaf_used
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.contracts.records.vault import FINISHED_TOPIC, STOPPED_TOPIC, balance, queued_leaves
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot.bitcoin import fee_reserve, stranded_balance
from keeper.snapshot.bounds import Queues, shuffled
from keeper.snapshot.clearing.balances import VaultBalance, available_balances
from keeper.snapshot.clearing.outstanding import Holding, reserved_tokens
from keeper.snapshot.competition.payout_state import (
    PAYOUT_STATE,
    PayoutState,
    decode_payouts,
    entitlements,
    reward_transfer,
)
from keeper.snapshot.competition.reward_shares import (
    REWARD_POOLS,
    Entitlements,
    RewardFunds,
    RewardShare,
)
from keeper.snapshot.competition.track_records import add_executions, add_relaying
from keeper.snapshot.decisions import Context, Decision, DecisionRule

MAX_PER_VIEW = 48
"""Maximum payments per view: one and a half pools at 31 members. The rest wait."""
MAX_WAITING = 1_024
"""Maximum waiting shares: 33 balances at 31 members. The oldest others return to their pools."""
MAX_FORMER_MEMBERS = 128
"""Maximum replaced members whose views await a payout: four whole committees."""
RESERVED_TRANSFERS = MAX_IN_FLIGHT["Transfer"] // 4
"""The places of a chain's queue that rewards leave for traders' profits and losses."""


def expected_shares(payouts: PayoutState, funds: RewardFunds) -> list[RewardShare]:
    """Return the shares that wait for a transfer, and those that a payout of the rest would add.

    No rule reads this estimate.
    """
    earnings = entitlements(payouts, payouts.track_records)
    kept, new = _divide_rest(funds, earnings, payouts.waiting)
    return [*kept, *new]


def _divide_rest(
    funds: RewardFunds, earnings: Entitlements, waiting: Sequence[RewardShare]
) -> tuple[list[RewardShare], list[RewardShare]]:
    """Return the waiting shares that their balances still cover, and new shares of the rest."""
    free, refunds, kept = Counter(funds.free), Counter(earnings.refunds), []
    for share in waiting:
        if free[share.holding] >= share.amount:
            free[share.holding] -= share.amount + fee_reserve(funds.network.chain(share.chain))
            refunds[share.keeper] -= share.refund
            kept.append(share)
    return kept, list(replace(funds, free=free).divide(replace(earnings, refunds=+refunds)))


@dataclass(frozen=True, slots=True)
class PayoutRule(DecisionRule):
    """Pays the three pools."""

    name: str = PAYOUT_STATE

    def initial(self) -> bytes:
        """Return the state before the first view."""
        return PayoutState().encode()

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the counts after this view, and the payments when their time has come."""
        before = decode_payouts(state)
        track_records = add_executions(context, before.track_records, pruning_chains=True)
        add_relaying(context, track_records)
        period = context.tick // context.parameters.competition.reward_ticks
        after = replace(before, track_records=track_records)
        after = _with_failed(context, _count_view(context, after))
        if period > before.window:
            after = _fix_shares(context, replace(after, window=period))
        after, transfers = _pay_waiting(context, after)
        return after.encode(), transfers

    def after_failure(self, context: Context, state: bytes) -> bytes:
        """Return the state without the shares that arrived, so that none is paid twice."""
        return _with_failed(context, decode_payouts(state)).encode()


def _count_view(context: Context, state: PayoutState) -> PayoutState:
    """Add this view to the members' views."""
    views = Counter(state.views)
    views.update({context.members[observation.member] for observation in context.observed})
    former = sorted(views.keys() - context.members, key=lambda keeper: (-views[keeper], keeper))
    for keeper in former[MAX_FORMER_MEMBERS:]:
        del views[keeper]
    return replace(state, epoch=context.epoch, views=dict(sorted(views.items())))


def _funds(context: Context) -> RewardFunds:
    reserved, free = reserved_tokens(context, context.outstanding), dict[Holding, int]()
    for (spec, records), pool in product(context.vaults_at_cut(), REWARD_POOLS):
        account = system_account(context.network, pool)
        for token in spec.tokens:
            holding = spec.id, spec.vault, account, token.address
            taken = reserved.get(holding, 0) + stranded_balance(context, spec, account)
            free[holding] = balance(spec, records, account, token.address) - taken
    prices = {
        asset: replace(price, in_doubt=context.is_disputed(asset))
        for asset, price in context.prices.items()
    }
    return RewardFunds(context.network, context.parameters, prices, free)


def _fix_shares(context: Context, state: PayoutState) -> PayoutState:
    """Divide the pools. The shares are shuffled, so that no address is always served first."""
    records = add_executions(context, state.track_records, pruning_chains=False)
    kept, shares = _divide_rest(_funds(context), entitlements(state, records), state.waiting)
    waiting = shuffled(context, shares, lambda share: share.account + share.token + share.keeper)
    committee = system_account(context.network, SystemAccount.COMMITTEE)
    return replace(
        state,
        views={} if any(share.account == committee for share in waiting) else state.views,
        gas=sum(record.gas for record in records.values()),
        waiting=(*waiting, *kept)[:MAX_WAITING],
    )


def _with_failed(context: Context, state: PayoutState) -> PayoutState:
    """Forget the paid shares, and let those wait again whose transfer expired or was stopped."""
    if not state.sent:
        return state
    in_flight = {decision.leaf for decision in context.outstanding}
    queue_of = cache(lambda chain, vault: queued_leaves(context.tables[chain], vault))
    sent, failed, refunded = {}, [], Counter(dict(state.refunded))
    for leaf, share in sorted(state.sent.items()):
        if leaf in in_flight or leaf in queue_of(share.chain, share.vault):
            sent[leaf] = share
        elif not _has_arrived(context.tables[share.chain], share.vault, leaf):
            failed.append(share)
            refunded[share.keeper] -= share.refund
    return replace(
        state,
        refunded=tuple(sorted((+refunded).items())),
        waiting=(*state.waiting, *failed),
        sent=sent,
    )


def _has_arrived(records: Records, vault: bytes, leaf: bytes) -> bool:
    """Return whether a transfer that ended in this view has paid. Earlier events may be pruned."""
    if records.get(vault, FINISHED_TOPIC, leaf) is not None:
        return True
    return leaf_used(records, vault, leaf) and records.get(vault, STOPPED_TOPIC, leaf) is None


def _pay_waiting(context: Context, state: PayoutState) -> tuple[PayoutState, tuple[Decision, ...]]:
    """Return the next state, and the transfers of the shares that can be paid in this view."""
    if not state.waiting:
        return state, ()
    queues = Queues(context, "Transfer", MAX_PER_VIEW, RESERVED_TRANSFERS)
    balances = available_balances(context, reserved_tokens(context, context.outstanding))

    @cache
    def spendable(account: bytes) -> dict[Holding, VaultBalance]:
        sources = balances.spendable(account, context.network.hub)
        return {(at.chain, at.vault, account, at.token): at for at in sources}

    paid = list[RewardShare]()
    waiting = list[RewardShare]()
    refunded = Counter(dict(state.refunded))
    for share in state.waiting:
        source = spendable(share.account).get(share.holding)
        if source is not None and source.amount >= share.amount and queues.take(share.chain):
            balances.deduct(source, share.amount)
            spendable.cache_clear()
            refunded[share.keeper] += share.refund
            paid.append(share)
        else:
            waiting.append(share)
    decisions, sent = [], dict(state.sent)
    for nonce, share in enumerate(sorted(paid), state.nonce):
        place, to = (share.chain, share.vault, share.token), context.network.account(share.keeper)
        decisions.append(reward_transfer(context, place, share.account, to, share.amount, nonce))
        sent[decisions[-1].leaf] = share
    after = replace(
        state,
        nonce=state.nonce + len(paid),
        refunded=tuple(sorted((+refunded).items())),
        waiting=tuple(waiting),
        sent=dict(sorted(sent.items())),
    )
    return after, tuple(decisions)
