"""Pay out the reward pools, which auction prices fund, to members and reliable keepers.

    committee account   ─▶ members by the views whose payload carries their observation
    consistency account ─▶ keepers by executions as rank 0 against no-shows, over all time
    protocol account    ─▶ winners, for the gas of their executions and half of what they saved
                        ─▶ members, a fixed amount for every decision that they relayed

Payouts happen every `reward_ticks`, as `Transfer` decisions from the pool's own vault balances, in
settlement assets only. Amounts left over by rounding or the minimum stay in the pool. A gas refund
is a debt of the protocol account, so an unpaid part carries over to the next payout.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial

from keeper.common.codec import Codec, Later, Spread, Wide
from keeper.common.round_robin import turn_of
from keeper.common.units import PPM, ChainId
from keeper.contracts.leaves import TRANSFER
from keeper.contracts.records.awards import absences, executions
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.contracts.records.vault import balances
from keeper.snapshot import clock
from keeper.snapshot.bounds import free_slots
from keeper.snapshot.clearing.balances import min_transfer
from keeper.snapshot.competition.rewards import consistency, gas_refund, participation, pool_shares
from keeper.snapshot.decisions import Context, Decision, DecisionRule

MAX_PER_VIEW = 48
"""Maximum payments per view: one and a half pools at 31 members. The rest wait."""


@dataclass(frozen=True, slots=True)
class TrackRecord:
    """A keeper's all-time record: awards executed, awards missed, and gas to refund in µUSD."""

    kept: int = 0
    missed: int = 0
    gas: Wide = 0


_NOTHING = TrackRecord()


@dataclass(frozen=True, slots=True)
class Payout:
    """The rule's state.

    Args:
        epoch: the epoch to whose members `counts` refers.
        counts: views per member since the last payment.
        window: the last period that was paid for.
        nonce: numbers payments.
        refunded: keeper → µUSD of gas refunded over all time, sorted.
        deeds: keepers' records from chains whose tables drop old events; other chains keep them.
    """

    epoch: int = 0
    counts: tuple[int, ...] = ()
    window: int = 0
    nonce: int = 0
    refunded: tuple[tuple[bytes, Wide], ...] = ()
    deeds: Later[Mapping[bytes, Spread[TrackRecord]]] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _CODEC.encode(self)


_CODEC = Codec[Payout](Payout)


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
        return Payout().encode()

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the counts after this view, and the payments when their time has come."""
        before = _CODEC.decode(state)
        size = len(context.members)
        bitmap = sum(1 << observation.member for observation in context.observed)
        known = before.epoch == context.epoch and len(before.counts) == size
        counts = before.counts if known else (0,) * size
        seen = participation((bitmap,), size)
        now = tuple(a + b for a, b in zip(counts, seen, strict=True))
        deeds = _with(context, before.deeds, folds=True)
        if context.rule_set >= 2:
            _add_relaying(context, deeds)
        due = context.tick // context.parameters.competition.reward_ticks
        if due <= before.window:
            after = replace(before, epoch=context.epoch, counts=now, deeds=deeds)
            return after.encode(), ()
        refunded = dict(before.refunded)
        every = sorted(_with(context, deeds, folds=False).items())
        owed = {keeper: max(0, one.gas - refunded.get(keeper, 0)) for keeper, one in every}
        promises = {keeper: consistency(one.kept, one.missed) for keeper, one in every}
        pools = (
            (SystemAccount.COMMITTEE, dict(zip(context.members, now, strict=True)), False),
            (SystemAccount.PROTOCOL, owed, True),
            (SystemAccount.CONSISTENCY, promises, False),
        )
        capacity = free_slots(context, "Transfer", MAX_PER_VIEW)
        made: list[Payment] = []
        paid: dict[SystemAccount, list[Payment]] = {}
        for pool, weights, capped in pools:
            payments = _pay(context, pool, weights, before.nonce + len(made), capped)
            paid[pool] = payments[: capacity - len(made)]
            made += paid[pool]
        for payment in paid[SystemAccount.PROTOCOL]:
            refunded[payment.keeper] = refunded.get(payment.keeper, 0) + payment.value
        left = (0,) * size if paid[SystemAccount.COMMITTEE] else now
        nonce = before.nonce + len(made)
        after = Payout(context.epoch, left, due, nonce, tuple(sorted(refunded.items())), deeds)
        decisions = sorted(
            (payment.decision for payment in made), key=lambda decision: decision.order
        )
        return after.encode(), tuple(decisions)


def _with(
    context: Context, known: Mapping[bytes, TrackRecord], *, folds: bool
) -> dict[bytes, TrackRecord]:
    """Add the executions and no-shows of the chains whose `folds` setting equals `folds`."""
    rules, after = context.parameters.competition, dict(known)
    for spec, records in context.seen_chains():
        if spec.folds != folds:
            continue
        for execution in executions(spec, records):
            if execution.rank == 0:
                spent = execution.spent // rules.bond_per_unit
                refund = gas_refund(spent, rules.gas_allowance, execution.bonus)
                mine = after.get(execution.keeper, _NOTHING)
                after[execution.keeper] = replace(mine, kept=mine.kept + 1, gas=mine.gas + refund)
        for absent in absences(spec, records):
            mine = after.get(absent.keeper, _NOTHING)
            after[absent.keeper] = replace(mine, missed=mine.missed + 1)
    return after


def _add_relaying(context: Context, deeds: dict[bytes, TrackRecord]) -> None:
    """Add a gas refund for each decision that has just reached its chain.

    The contracts do not record the sender. The refund goes to the member that had the first turn
    to relay the decision, among the members that take part in this view.
    """
    size, present = len(context.members), [one.member for one in context.observed]
    for decision in context.carried if present else ():
        cost = context.parameters.margin.chain_of[decision.chain].transaction_cost
        if cost and decision.kind != "Award":
            first = int.from_bytes(decision.leaf[:4], "big")
            keeper = context.members[min(present, key=partial(turn_of, size=size, first=first))]
            mine = deeds.get(keeper, _NOTHING)
            deeds[keeper] = replace(mine, gas=mine.gas + cost)


def _pay(
    context: Context,
    pool: SystemAccount,
    weights: Mapping[bytes, int],
    nonce: int,
    capped: bool,
) -> list[Payment]:
    """Return payments of one pool by weight, from every vault that holds some of it.

    Args:
        context: the view's inputs.
        pool: the paying account.
        weights: keeper → share; if `capped`, the µUSD it is owed and never paid more than.
        nonce: of the first payment.
        capped: whether the weights are debts.
    """
    account, left = system_account(context.network, pool), dict(weights)
    assets = context.parameters.clearing.settlement_assets
    made: list[Payment] = []
    for spec, records in context.seen_vaults():
        vault = spec.vault
        minimum = max(context.parameters.clearing.transfer_minimum, min_transfer(context, spec.id))
        units = {t.address: 10**t.decimals for t in spec.tokens if t.asset in assets}
        for owner, token, held in balances(spec, records):
            if owner != account or token not in units:
                continue
            free = max(0, held - _in_flight(context, (spec.id, vault, token), account))
            worth = free * PPM // units[token]
            shares = pool_shares(min(worth, sum(left.values())) if capped else worth, left)
            for keeper, value in shares.items():
                if value >= minimum:
                    to = context.network.account(keeper)
                    at, amount = (spec.id, vault, token), value * units[token] // PPM
                    decision = _transfer(context, at, account, to, amount, nonce + len(made))
                    made.append(Payment(keeper, value, decision))
                    left[keeper] -= value if capped else 0
    return made


def _in_flight(context: Context, at: tuple[ChainId, bytes, bytes], account: bytes) -> int:
    """Return the amount of one vault token that transfers in flight take from a pool."""
    return sum(
        decision.fields[3]
        for decision in context.outstanding
        if decision.kind == "Transfer"
        and (decision.chain, decision.contract, decision.fields[2]) == at
        and decision.fields[0] == account
        and isinstance(decision.fields[3], int)
    )


def _transfer(
    context: Context,
    at: tuple[ChainId, bytes, bytes],
    source: bytes,
    to: bytes,
    amount: int,
    nonce: int,
) -> Decision:
    chain, vault, token = at
    expiry = clock.until(context, chain, context.parameters.clearing.transfer_blocks)
    return context.decide(
        TRANSFER,
        chain,
        vault,
        key=b"payout" + nonce.to_bytes(8, "big"),
        fields=(source, to, token, amount, nonce, expiry),
        expiry=expiry,
    )
