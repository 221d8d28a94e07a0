"""Give a trader's client what it needs to continue an account from the cut to the chains' heads."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from keeper.common.json_object import Json
from keeper.common.legs import Leg, LegKind
from keeper.common.memoize import memoize_by_identity
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts.records import escrow, perps
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import Lender, PoolShares
from keeper.contracts.records.positions import ledger_in, unsettled
from keeper.contracts.records.vault import balance
from keeper.settings.network import NetworkSpec
from keeper.snapshot.bitcoin import stranded_balance
from keeper.snapshot.breaker_levels import reliable_legs
from keeper.snapshot.clearing.balances import available_balances
from keeper.snapshot.clearing.budget import Budget
from keeper.snapshot.clearing.outstanding import reserved_tokens
from keeper.snapshot.clearing.pools.lenders import Lenders
from keeper.snapshot.competition.state import OpenAward, auctions_in
from keeper.snapshot.competition.tasks.task import final_size
from keeper.snapshot.decisions import Context
from keeper.snapshot.older_venues.outvoted import expected_advantage
from keeper.snapshot.queries import account_requests
from keeper.snapshot.queries.objects import (
    AccountBasis,
    AccountLoan,
    AwardCharge,
    CoinPayment,
    CutBalance,
    CutChain,
    FundingIndex,
    LockedLeg,
)
from keeper.snapshot.queries.outcomes import RecentOutcomes

MAX_FLOW_LEGS = 16
"""Listed for one account, the openings first. They keep the answer small."""


def account_basis(
    context: Context,
    states: Mapping[str, bytes],
    account: bytes,
    memory: RecentOutcomes,
    *,
    search: bool = True,
) -> Json[AccountBasis]:
    """Return the basis of any account, also of one that holds nothing.

    Args:
        context: a view's inputs after its last rule.
        states: the rules' states after that view.
        account: 32 bytes.
        memory: the outcomes of recent requests to pools.
        search: whether to find the servable amounts of open requests, which can take 50 ms.
    """
    budget, ledger = Budget(context, context.outstanding), ledger_in(states)
    cut = []
    loans = []
    limits = budget.limits.get(account, {})
    omitted = _omitted_results(context, ledger, account)
    requests = list(account_requests.withdrawal_requests(budget, account, search=search))
    for spec, records in context.chains_at_cut():
        block = context.cut[spec.id]
        cover = context.covers.get(spec.id)
        cut.append(
            CutChain(
                spec.id,
                block.number,
                "0x" + block.hash.hex(),
                block.timestamp,
                realised_uusd=perps.realised_of(spec, records, account),
                payable_ppm=cover.payable_ppm if cover else PPM,
                credit_uusd=limits.get((spec.id, spec.contract("Perps") or b""), 0),
                omitted_uusd=omitted.get(spec.id, 0),
            )
        )
        if spec.contract("Perps") is None:
            continue
        shares = ledger.pool_shares.get(spec.id, PoolShares())
        if credit := account_requests.credit_request(budget, spec, account, search=search):
            requests.append(credit)
        requests += account_requests.pool_requests(context, spec, ledger, account, memory)
        if cover and (account in shares.lenders or shares.unpriced_deposits(account)):
            loans.append(AccountLoan(spec.id, **lender_share(shares, account, cover.value)))
    legs = budget.left(account, context.legs.get(account, ()))
    reserved = reserved_tokens(context, budget.payments.get(account, ()))
    lenders = Lenders(context, available_balances(context, reserved))
    return AccountBasis(
        network="0x" + context.network.id.hex(),
        time=context.now_ms // 1000,
        cut=[chain.json() for chain in cut],
        balances=[row.json() for row in _balances(context, account)],
        free_uusd=budget.free(account, legs, limits),
        lendable_uusd=max(0, lenders.limit(account, ledger)[0]),
        loans=[loan.json() for loan in loans],
        requests=[request.json() for request in requests],
        coin_payments=[row.json() for row in coin_payments(context.network, states, account)],
        charges=[row.json() for row in _charges(context, states, account)],
        flow_legs=[row.json() for row in _locked_trades(context).get(account, ())],
        funding=[row.json() for row in _funding_indices(context, account)],
    ).json()


def _funding_indices(context: Context, account: bytes) -> Iterator[FundingIndex]:
    indices = context.engine.marks.funding
    for leg in context.legs.get(account, ()):
        if leg.kind is LegKind.PERP and leg.size:
            index = indices.get((leg.chain, leg.venue, leg.market), leg.funding)
            yield FundingIndex(leg.chain, symbol_text(leg.market), index)


def _charges(
    context: Context, states: Mapping[str, bytes], account: bytes
) -> Iterator[AwardCharge]:
    """Yield an account's open awards whose venue's feed was outvoted in its favour.

    An award that this view has seen executed is among them, because its debt reaches the legs only
    in the next view.
    """
    executed = {decision.leaf for decision in context.executed}
    earlier = _awards(context.previous_states)
    for award in (*(award for award in earlier if award.leaf in executed), *_awards(states)):
        task, prices = award.task, award.prices
        if task.target.account == account and prices and prices.was_outvoted:
            yield AwardCharge(
                task.target.chain,
                symbol_text(task.target.market),
                position=task.seen_size or final_size(context, task.target),
                size=task.size,
                charge_uusd=expected_advantage(context, task, prices),
                is_counted=not prices.may_have_worked and award.leaf not in executed,
            )


@partial(memoize_by_identity, maxsize=2)
def _awards(states: Mapping[str, bytes]) -> Sequence[OpenAward]:
    return auctions_in(states).awards


@partial(memoize_by_identity, maxsize=1)
def _locked_trades(context: Context) -> Mapping[bytes, Sequence[LockedLeg]]:
    """Return each account's locked legs at the venues."""
    rows = defaultdict[bytes, list[LockedLeg]](list)
    for spec, records in context.chains_at_cut():
        for lock in escrow.escrowed_legs(spec, records):
            leg = lock.leg
            is_locked = lock.stage == escrow.STAGE_LOCKED and not lock.paid_out
            if is_locked and leg.trades and leg.vault == spec.contract("Perps"):
                topics = lock.flow, leg.index.to_bytes(32)
                data = records.get(leg.escrow, escrow.PREPARED_TOPIC, *topics)
                row = LockedLeg(
                    spec.id, f"0x{lock.flow.hex()}", leg.index, f"0x{(data or b'').hex()}"
                )
                own = rows[context.network.account(leg.payer, leg.account)]
                own.insert(0 if leg.opens else len(own), row)
                del own[MAX_FLOW_LEGS:]
    return rows


def lender_share(shares: PoolShares, account: bytes, pool_uusd: int) -> dict[str, int]:
    """Return the value of a liquidity provider's shares, pending withdrawal and pending deposit."""
    value, total = max(0, pool_uusd), max(1, shares.total)
    return {
        "yours_uusd": value * shares.lenders.get(account, Lender(0)).shares // total,
        "leaving_uusd": value * shares.leaving_shares(shares.committed).get(account, 0) // total,
        "joining_uusd": shares.unpriced_deposits(account),
    }


def _omitted_results(context: Context, ledger: LossLedger, account: bytes) -> dict[ChainId, int]:
    """Return the unsettled results of an account that the snapshot leaves out (dust.py)."""
    if context.legs.get(account):
        return {}
    at_cut = ledger.advance(context.tables, clocks={})
    return {
        spec.id: unsettled(spec, records, at_cut, {account}).get(account, 0)
        for spec, records in context.chains_at_cut()
    }


def _balances(context: Context, account: bytes) -> Iterator[CutBalance]:
    for spec, records in context.vaults_at_cut():
        for token in spec.tokens:
            if amount := balance(spec, records, account, token.address):
                spendable = amount - stranded_balance(context, spec, account)
                leg = Leg(spec.id, spec.vault, token.asset, LegKind.COLLATERAL, spendable)
                counted = reliable_legs(context, context.engine, (leg,))
                yield CutBalance(
                    spec.id,
                    "0x" + spec.vault.hex(),
                    symbol_text(token.asset),
                    amount,
                    unreliable=amount - sum(part.size for part in counted),
                )


def coin_payments(
    network: NetworkSpec, states: Mapping[str, bytes], account: bytes
) -> Iterator[CoinPayment]:
    """Yield the account's payments on Bitcoin-family chains that are not final."""
    if not network.has_bitcoin_chain:
        return
    from keeper.chain.bitcoin.networks import NETWORKS  # slow imports, needed only with Bitcoin
    from keeper.chain.bitcoin.payments import MAX_FEE_BUMPS, fee_rates, spends
    from keeper.snapshot.settlement.bitcoin import bump_after_blocks, coin_payments_in

    for chain, payments in sorted(coin_payments_in(states).items()):
        spec = network.chain(chain)
        ledger = NETWORKS[spec.ledger]
        for payment in payments:
            if payment.account == account and payment.payout and (sent := spends(ledger, payment)):
                is_last = payment.raised >= MAX_FEE_BUMPS
                yield CoinPayment(
                    chain,
                    transaction=sent[0].transaction.txid[::-1].hex(),
                    amount=payment.payout.value,
                    fee_rate=fee_rates(ledger, payment)[-1],
                    raise_at=None if is_last else payment.since + bump_after_blocks(spec),
                )
