"""Remove from the agreed state what coins under a retired key (stranded coins) cannot pay.

Members sign only for the current and the previous committee's key. Stranded coins would still
secure positions, and decisions that wait for them would hold up a write-off for ever, because a
decision on a Bitcoin-family chain does not expire.

Members sign only the payments of bitcoin.py, which keeps each until it can no longer be mined.

    a decision has no payment        it ends if the account's other coins cannot pay it
    its payment has stranded coins   it may have been signed in time, so it stays; it takes nothing
                                     from the other coins, and ends once it cannot be mined
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from keeper.chain.bitcoin.ledger import COINS_TOPIC, decode_coins
from keeper.chain.bitcoin.payments import BitcoinPayment
from keeper.chain.index.table import Table
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.contracts.records.positions import pool_account
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.bitcoin import signable_amount, signing_keys, stranded_amount
from keeper.snapshot.decision_fields import payment_of
from keeper.snapshot.decisions import Decision, Stranded
from keeper.snapshot.outstanding import is_used
from keeper.snapshot.settlement.bitcoin import (
    coin_payments_in,
    is_minable,
    least_payout,
)


def find_stranded(
    network: NetworkSpec,
    tables: Mapping[ChainId, Table],
    epoch: int,
    states: Mapping[str, bytes],
    in_flight: Sequence[Decision],
) -> Stranded:
    """Return what is stranded at a cut. `states` and `in_flight` are those of one snapshot."""
    by_chain = coin_payments_in(states)
    ended, waiting, legs = list[Decision](), list[Decision](), list[tuple[bytes, Leg]]()
    for spec in network.chains:
        if not spec.ledger or (table := tables.get(spec.id)) is None:
            continue
        keys, stuck = signing_keys(network, tables, epoch, spec, table), list[Decision]()
        payments = {payment.leaf: payment for payment in by_chain.get(spec.id, ())}
        for decision in in_flight:
            is_payment = decision.chain == spec.id and decision.kind in ("Release", "Transfer")
            if not is_payment or is_used(decision, tables):
                continue
            decided, payment = payment_of(decision), payments.get(decision.leaf)
            if payment is None:
                # Fees or the owner's exit key may also have taken the coins.
                left = signable_amount(spec, table, keys, decided.account)
                if left < least_payout(spec, decided.amount):
                    ended.append(decision)
            elif keys is not None and payment.coins[0].committee not in keys:
                (stuck if _can_be_mined(spec, table, payment) else ended).append(decision)
        waiting += stuck
        if keys is not None:
            legs += _corrections(network, spec, table, keys, stuck)
    return Stranded(tuple(ended), frozenset(decision.leaf for decision in waiting), tuple(legs))


def _can_be_mined(spec: ChainSpec, table: Table, payment: BitcoinPayment) -> bool:
    coins = decode_coins(table.get(spec.vault, COINS_TOPIC, payment.account) or b"")
    return is_minable(payment, {coin.outpoint for coin in coins})


def _corrections(
    network: NetworkSpec,
    spec: ChainSpec,
    table: Table,
    keys: frozenset[bytes],
    stuck: Sequence[Decision],
) -> Iterator[tuple[bytes, Leg]]:
    """Yield each account with the change of its collateral that removes its stranded coins.

    A `stuck` release, and a pool's transfer, is deducted from its payer elsewhere. Its amount is
    added here, so that the receiver bears the wait. A debtor's transfer adds nothing, because the
    debtor could withdraw its other collateral, and then the stranded coins with its exit key.
    """
    token, paying = spec.tokens[0], Counter[bytes]()
    pools = {pool_account(network, at.id) for at in network.chains if at.contract("Perps")}
    for decision in stuck:
        decided = payment_of(decision)
        if decision.kind == "Release" or decided.account in pools:
            paying[decided.account] += decided.amount
    for (account,), _ in table.records(spec.vault, COINS_TOPIC):
        if change := paying[account] - stranded_amount(spec, table, keys, account):
            yield account, Leg(spec.id, spec.vault, token.asset, LegKind.COLLATERAL, change)
