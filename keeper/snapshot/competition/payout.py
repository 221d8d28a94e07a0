"""Pay out the reward pools, which auction prices fund, to members and reliable keepers.

    committee account   ─▶ members by the views that include their report of the chains
    consistency account ─▶ keepers by executions as rank 0 against no-shows, over all time
    protocol account    ─▶ winners, for the gas of their executions and half of the gas saved
                        ─▶ members, a fixed amount for every decision that they relayed
                        ─▶ members, what exceeds a reserve for these refunds (rule set 6)

Payouts happen every `reward_ticks` time steps, as `Transfer` decisions from the pool's own vault
balances. Amounts left over by rounding or the minimum stay in the pool. A gas refund is a debt of
the protocol account, so an unpaid part carries over to the next payout.

From rule set 6 on, a payout fixes the shares of every token (reward_shares.py). A share then waits
until its transfer has a place and its token a sound price. The next payout divides the unpaid ones
anew. Earlier rule sets pay in one view, in settlement assets only, and forget the members' views
when the committee changes.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import product

from keeper.common.codec import BigInt, Codec, Inline, OmitDefault
from keeper.common.rewards import consistency, gas_refund, participation, pool_shares
from keeper.common.round_robin import turn_of
from keeper.common.units import PPM, ChainId
from keeper.contracts.leaves import STANDBY_CLAIM, TRANSFER_LEAF
from keeper.contracts.records.awards import executions, no_shows
from keeper.contracts.records.committee import installed
from keeper.contracts.records.events import leaf_used
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.contracts.records.vault import balance
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.settings.rules import Rules
from keeper.snapshot import clock
from keeper.snapshot.bitcoin import stranded_balance
from keeper.snapshot.bounds import Queues, shuffled
from keeper.snapshot.clearing.balances import VaultBalance, available_balances, min_transfer
from keeper.snapshot.clearing.outstanding import Holding, reserved_tokens
from keeper.snapshot.competition.reward_shares import (
    REWARD_POOLS,
    Entitlements,
    RewardFunds,
    RewardShare,
)
from keeper.snapshot.decision_fields import TransferFields, fields_of
from keeper.snapshot.decisions import Context, Decision, DecisionRule

MAX_PER_VIEW = 48
"""Maximum payments per view: one and a half pools at 31 members. The rest wait."""
MAX_WEIGHT = 100_000 * PPM
"""The most µUSD that one award counts, so that a wrong price cannot decide all later rewards."""
MAX_WAITING = 1_024
"""Maximum shares of one payout: 33 balances at 31 members. The rest stay in their pools."""
MAX_FORMER_MEMBERS = 128
"""Maximum replaced members whose views await a payout: four whole committees."""
RESERVED_TRANSFERS = MAX_IN_FLIGHT["Transfer"] // 4
"""The places of a chain's queue that rewards leave for traders' profits and losses."""
RESERVE_PERIODS = 7
"""The protocol account keeps this many times the last period's new refunds, by default a week's.
Only auctions fund it, but members relay every day. It is well below the 20 refunds that a transfer
must be worth, so the payouts' own transfers do not sustain a reserve."""


@dataclass(frozen=True, slots=True)
class TrackRecord:
    """A keeper's all-time record: awards executed, awards missed, and gas to refund in µUSD.

    From rule set 4 on, an award counts as its bonus in µUSD. Earlier ones keep their count of 1.
    """

    executed: int = 0
    missed: int = 0
    gas: BigInt = 0


_EMPTY_RECORD = TrackRecord()


@dataclass(frozen=True, slots=True)
class PayoutState:
    """The rule's state.

    Args:
        epoch: the epoch to whose members `counts` refers.
        counts: views per member since the last payment, before rule set 6.
        window: the last period that was paid for.
        nonce: the number of the next payment.
        refunded: keeper → µUSD of gas refunded over all time, sorted.
        track_records: keepers' records from chains whose tables drop old events; other chains keep
            them.
        views: from rule set 6 on, present or former member → its views since the last payment.
        gas: µUSD of all refunds that were earned up to the last payout.
        waiting: the last payout's shares that have no transfer yet, in the order of service.
        sent: the shares in flight, by the leaf of their transfer.
    """

    epoch: int = 0
    counts: tuple[int, ...] = ()
    window: int = 0
    nonce: int = 0
    refunded: tuple[tuple[bytes, BigInt], ...] = ()
    track_records: OmitDefault[Mapping[bytes, Inline[TrackRecord]]] = field(default_factory=dict)
    views: OmitDefault[Mapping[bytes, int]] = field(default_factory=dict)
    gas: OmitDefault[BigInt] = 0
    waiting: OmitDefault[tuple[RewardShare, ...]] = ()
    sent: OmitDefault[Mapping[bytes, RewardShare]] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _CODEC.encode(self)


_CODEC = Codec[PayoutState](PayoutState)


def refunds_owed(state: bytes, keeper: bytes) -> int:
    """Return the µUSD of a keeper's gas refunds that the rule's state has not decided to pay."""
    payouts = _CODEC.decode(state) if state else PayoutState()
    due = payouts.track_records.get(keeper, _EMPTY_RECORD).gas
    return max(0, due - dict(payouts.refunded).get(keeper, 0))


def expected_shares(
    state: bytes, funds: RewardFunds, rules: Rules, members: Sequence[bytes]
) -> list[RewardShare]:
    """Return the shares that wait for a transfer, and those that a payout of the rest would add.

    No rule reads this estimate. `members` are those of the state's epoch.
    """
    payouts = _CODEC.decode(state) if state else PayoutState()
    earnings = _earnings(payouts, payouts.track_records)
    free, refunds, waiting = Counter(funds.free), Counter(earnings.refunds), []
    for share in payouts.waiting:
        if free[share.holding] >= share.amount:
            free[share.holding] -= share.amount
            refunds[share.keeper] -= share.refund
            waiting.append(share)
    earnings = replace(earnings, views=_views(payouts, members), refunds=+refunds)
    if not rules.pays_all_rewards:  # only settlement assets pay, and no surplus
        funds, earnings = replace(funds, prices={}), replace(earnings, reserve=2**256)
    return [*waiting, *replace(funds, free=free).divide(earnings)]


@dataclass(frozen=True, slots=True)
class Payment:
    """One transfer of a pool and what it is worth, µUSD."""

    keeper: bytes
    value: int
    decision: Decision


@dataclass(frozen=True, slots=True)
class PayoutRule(DecisionRule):
    """Pays the three pools."""

    name: str = "payout"

    def initial(self) -> bytes:
        """Return the state before the first view."""
        return PayoutState().encode()

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the counts after this view, and the payments when their time has come."""
        before = _CODEC.decode(state)
        track_records = _add_executions(context, before.track_records, pruning_chains=True)
        if context.rules.refunds_relaying:
            _add_relaying(context, track_records)
        period = context.tick // context.parameters.competition.reward_ticks
        if context.rules.pays_all_rewards:
            after = _count_view(context, replace(before, track_records=track_records))
            after = _with_expired(context, after)
            if period > before.window:
                after = _fix_shares(context, replace(after, window=period))
            after, transfers = _pay_waiting(context, after)
            return after.encode(), transfers
        size = len(context.members)
        bitmap = sum(1 << observation.member for observation in context.observed)
        same_committee = before.epoch == context.epoch and len(before.counts) == size
        counts = before.counts if same_committee else (0,) * size
        participated = participation((bitmap,), size)
        total_counts = tuple(a + b for a, b in zip(counts, participated, strict=True))
        if period <= before.window:
            after = replace(
                before, epoch=context.epoch, counts=total_counts, track_records=track_records
            )
            return after.encode(), ()
        refunded = dict(before.refunded)
        earnings = _earnings(before, _add_executions(context, track_records, pruning_chains=False))
        pools = (
            (SystemAccount.COMMITTEE, dict(zip(context.members, total_counts, strict=True)), False),
            (SystemAccount.PROTOCOL, earnings.refunds, True),
            (SystemAccount.CONSISTENCY, earnings.reliability, False),
        )
        queues = Queues(context, "Transfer", MAX_PER_VIEW)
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
            context.epoch, left, period, nonce, tuple(sorted(refunded.items())), track_records
        )
        decisions = sorted(
            (payment.decision for payment in all_payments), key=lambda decision: decision.order
        )
        return after.encode(), tuple(decisions)


def _views(state: PayoutState, members: Sequence[bytes]) -> Counter[bytes]:
    """Return the views by address, given the members of the state's epoch."""
    views = Counter(state.views)
    if len(members) == len(state.counts):
        views.update(dict(zip(members, state.counts, strict=True)))
    return views


def _count_view(context: Context, state: PayoutState) -> PayoutState:
    """Add this view to the members' views, and take over the counts of an earlier rule set."""
    members, hub = context.members, context.network.chain(context.network.hub)
    if state.counts and state.epoch != context.epoch:
        records = context.tables.get(hub.id)
        epoch = None if records is None else installed(hub, records, state.epoch)
        members = epoch.members if epoch else ()
    views = _views(state, members)
    views.update({context.members[observation.member] for observation in context.observed})
    former = sorted(views.keys() - context.members, key=lambda keeper: (-views[keeper], keeper))
    for keeper in former[MAX_FORMER_MEMBERS:]:
        del views[keeper]
    return replace(state, epoch=context.epoch, counts=(), views=dict(sorted(views.items())))


def _earnings(state: PayoutState, records: Mapping[bytes, TrackRecord]) -> Entitlements:
    refunded, rows = dict(state.refunded), sorted(records.items())
    return Entitlements(
        state.views,
        {keeper: consistency(record.executed, record.missed) for keeper, record in rows},
        {keeper: max(0, record.gas - refunded.get(keeper, 0)) for keeper, record in rows},
        RESERVE_PERIODS * max(0, sum(record.gas for _, record in rows) - state.gas),
    )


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
    records = _add_executions(context, state.track_records, pruning_chains=False)
    shares = _funds(context).divide(_earnings(state, records))
    waiting = shuffled(context, shares, lambda share: share.account + share.token + share.keeper)
    committee = system_account(context.network, SystemAccount.COMMITTEE)
    return replace(
        state,
        views={} if any(share.account == committee for share in waiting) else state.views,
        gas=sum(record.gas for record in records.values()),
        waiting=tuple(waiting[:MAX_WAITING]),
    )


def _with_expired(context: Context, state: PayoutState) -> PayoutState:
    """Forget the executed shares, and let those wait again whose transfer has expired."""
    if not state.sent:
        return state
    in_flight = {decision.leaf for decision in context.outstanding}
    expired = [
        share
        for leaf, share in sorted(state.sent.items())
        if leaf not in in_flight and not leaf_used(context.tables[share.chain], share.vault, leaf)
    ]
    refunded = Counter(dict(state.refunded))
    for share in expired:
        refunded[share.keeper] -= share.refund
    return replace(
        state,
        refunded=tuple(sorted((+refunded).items())),
        waiting=(*state.waiting, *expired),
        sent={leaf: share for leaf, share in state.sent.items() if leaf in in_flight},
    )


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

    paid, waiting, refunded = (
        list[RewardShare](),
        list[RewardShare](),
        Counter(dict(state.refunded)),
    )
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
        decisions.append(_transfer(context, place, share.account, to, share.amount, nonce))
        sent[decisions[-1].leaf] = share
    after = replace(
        state,
        nonce=state.nonce + len(paid),
        refunded=tuple(sorted((+refunded).items())),
        waiting=tuple(waiting),
        sent=dict(sorted(sent.items())),
    )
    return after, tuple(decisions)


def _add_executions(
    context: Context, track_records: Mapping[bytes, TrackRecord], *, pruning_chains: bool
) -> dict[bytes, TrackRecord]:
    """Add executions and no-shows of the chains that prune old events, or of the others."""
    rules, after = context.parameters.competition, dict(track_records)
    by_bonus = context.rules.weighs_rewards_by_bonus
    for spec, records in context.chains_at_cut():
        if spec.folds != pruning_chains:  # a chain "folds" if its index drops old events
            continue
        if context.rules.ignores_forged_events and context.forgery.is_new_at(
            spec.id, spec.contract("Awards")
        ):
            continue  # the thief chose the keepers that these events reward and blame
        weights: dict[bytes, int] = {}  # a no-show is logged with its task's execution
        for execution in executions(spec, records):
            weight = weights[execution.task] = min(execution.bonus, MAX_WEIGHT) if by_bonus else 1
            if execution.rank == 0:
                spent = execution.spent // rules.bond_per_unit  # wei to µUSD
                # `gas_allowance` is the gas cost allowed for one execution, and the rest of it
                # counts as saved. The liquidation's bonus caps the refund.
                refund = gas_refund(spent, rules.gas_allowance, execution.bonus)
                record = after.get(execution.keeper, _EMPTY_RECORD)
                after[execution.keeper] = replace(
                    record, executed=record.executed + weight, gas=record.gas + refund
                )
        for absent in no_shows(spec, records):
            record = after.get(absent.keeper, _EMPTY_RECORD)
            missed = record.missed + weights.get(absent.task, 1)
            after[absent.keeper] = replace(record, missed=missed)
    return after


def _add_relaying(context: Context, track_records: dict[bytes, TrackRecord]) -> None:
    """Add a gas refund for each decision that has just reached its chain.

    The contracts do not record the sender. The refund goes to the member that had the first turn
    to relay the decision, among the members that take part in this view.

    A fill on the cheapest chain can cause a standby claim on any other, and its payee decides whose
    turn is first. A higher refund than that chain's would therefore pay a member for false fills.
    """
    chains = context.parameters.margin.chain_of
    size, present = len(context.members), [observation.member for observation in context.observed]
    for decision in context.executed if present else ():
        chain = chains.get(decision.chain)
        cost = 0 if chain is None else chain.transaction_cost
        if cost and decision.kind == STANDBY_CLAIM.name:
            cost = min(at.transaction_cost for at in chains.values() if at.transaction_cost)
        if cost and decision.kind != "Award":
            first = int.from_bytes(decision.leaf[:4], "big")
            keeper = context.members[min(present, key=partial(turn_of, size=size, first=first))]
            record = track_records.get(keeper, _EMPTY_RECORD)
            track_records[keeper] = replace(record, gas=record.gas + cost)


def _pay(
    context: Context,
    queues: Queues,
    pool: SystemAccount,
    weights: Mapping[bytes, int],
    nonce: int,
    capped: bool,
) -> list[Payment]:
    """Return payments of one pool by weight, from every vault, before rule set 6.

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
                    decision = _transfer(context, place, account, to, amount, nonce + len(payments))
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


def _transfer(
    context: Context,
    place: tuple[ChainId, bytes, bytes],
    source: bytes,
    to: bytes,
    amount: int,
    nonce: int,
) -> Decision:
    chain, vault, token = place
    expiry = clock.expiry_after(context, chain, context.parameters.clearing.transfer_blocks)
    return context.decide(
        TRANSFER_LEAF,
        chain,
        vault,
        key=b"payout" + nonce.to_bytes(8, "big"),
        fields=(source, to, token, amount, nonce, expiry),
        expiry=expiry,
    )
