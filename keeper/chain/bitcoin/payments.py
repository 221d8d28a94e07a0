"""What a payment of the vault looks like: one pure rule, so that every member signs the same bytes.

    coins of one account under one key ─▶ payout in full ─┬─ rest ─▶ the account's newest address
                                                          └─ remark: which decision this carries out

A payment keeps its coins and its payout for ever. Where it is not mined, its fee is raised: nodes
that take replacements get a version with a smaller rest, of which only one can be mined; others get
a child that spends the rest back to the account.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from keeper.chain.bitcoin.encoding import remark
from keeper.chain.bitcoin.ledger import INPUT_VSIZE, LEAST_RATE, RULES_2, Coin, Remark
from keeper.chain.bitcoin.networks import CoinNetwork, sha256d
from keeper.chain.bitcoin.transactions import CoinOutput, Input, Outpoint, Transaction
from keeper.chain.bitcoin.vault import Home, home
from keeper.common.codec import Later

MAX_COINS: Final = 32
"""Coins of one payment: they are signed in one go."""
MAX_RAISES: Final = 12
"""1.5¹² is 130: from the least rate beyond that of the worst day."""
_SIGNATURE: Final = (bytes(64),)


@dataclass(frozen=True, slots=True)
class CoinPayment:
    """Coins that serve one decision, or that move to their account's newest address.

    Args:
        leaf: the decision; for a move the hash of its coins.
        account: whose coins they are.
        coins: by outpoint, all under one committee's key.
        payout: amount and locking script of what is paid, or None.
        remark: encoded `Remark`; empty for a move.
        committee, owner: keys of the address that the rest goes to.
        rate: fee rate at first, units per 1,000 virtual bytes.
        raised: how often it was raised.
        since: block of the ledger at which that was decided last.
        rule_set: the rule set under which it was decided; it keeps that for all its versions.
    """

    leaf: bytes
    account: bytes
    coins: tuple[Coin, ...]
    payout: CoinOutput | None
    remark: bytes
    committee: bytes
    owner: bytes
    rate: int
    raised: int
    since: int
    rule_set: Later[int] = 1

    @property
    def lock_time(self) -> int:
        """The lock time of its transactions, by which the ledger recognises the rule set."""
        return RULES_2 if self.rule_set >= 2 else 0


@dataclass(frozen=True, slots=True)
class Spend:
    """A transaction to be signed, and the homes and amounts of what it spends, in order."""

    transaction: Transaction
    spent: tuple[tuple[Home, int], ...]

    @property
    def outputs(self) -> list[CoinOutput]:
        """What is spent, as signatures cover it."""
        return [CoinOutput(value, at.locking) for at, value in self.spent]

    @property
    def fee(self) -> int:
        """What the miner gets."""
        paid = sum(output.value for output in self.transaction.outputs)
        return sum(value for _, value in self.spent) - paid


def name_of_move(coins: Sequence[Coin]) -> bytes:
    """Return what names a move of these coins."""
    return sha256d(b"move" + b"".join([coin.outpoint.encode() for coin in coins]))


def decided(leaf: bytes, to: bytes = bytes(32), nonce: int = 0) -> bytes:
    """Return the remark of a payment that carries out a decision."""
    return Remark(leaf, to, nonce).encode()


def rate_of(network: CoinNetwork, first: int, raised: int, rule_set: int = 1) -> int:
    """Return a fee rate after `raised` increases by half, capped at the network's stress rate.

    From rule set 2 on an increase adds at least one unit per virtual byte, or is left out: older
    nodes refuse a replacement that adds less.
    """
    cap = max(first, 1000 * network.stress_rate)
    if rule_set < 2:
        raised_rate: int = first * 3**raised // 2**raised
        return min(raised_rate, cap)
    rate = first
    for _ in range(raised):
        if rate + LEAST_RATE <= cap:
            rate = min(cap, max(rate * 3 // 2, rate + LEAST_RATE))
    return rate


def spends(network: CoinNetwork, payment: CoinPayment) -> tuple[Spend, ...]:
    """Return the transactions of a payment, each needing the one before; none if it cannot pay."""
    raised = payment.raised if network.replaces else 0
    first = _payment(network, payment, rate_of(network, payment.rate, raised, payment.rule_set))
    if first is None:
        return ()
    made = [first]
    for raises in range(1, payment.raised - raised + 1):
        child = _child(
            network, payment, made, rate_of(network, payment.rate, raises, payment.rule_set)
        )
        if child is None:
            break
        made.append(child)
    return tuple(made)


def _size(inputs: Sequence[Input], outputs: Sequence[CoinOutput]) -> int:
    """Return the exact size of a transaction once it is signed by keys."""
    signed = Transaction(tuple(inputs), tuple(outputs), (_SIGNATURE,) * len(inputs))
    return signed.vsize


def _fee(size: int, rate: int) -> int:
    return -(-size * rate // 1000)


def _payment(network: CoinNetwork, payment: CoinPayment, rate: int) -> Spend | None:
    spent = tuple(
        (home(network, coin.committee, payment.account, coin.owner), coin.value)
        for coin in payment.coins
    )
    inputs = tuple(Input(coin.outpoint) for coin in payment.coins)
    paid = [] if payment.payout is None else [payment.payout]
    said = [CoinOutput(0, remark(payment.remark))] if payment.remark else []
    back = home(network, payment.committee, payment.account, payment.owner).locking
    left = sum(coin.value for coin in payment.coins) - sum(output.value for output in paid)
    rest = left - _fee(_size(inputs, [*paid, CoinOutput(0, back), *said]), rate)
    if rest >= max(network.dust, _fee(INPUT_VSIZE, rate)):
        outputs = [*paid, CoinOutput(rest, back), *said]
    elif paid and left >= _fee(_size(inputs, [*paid, *said]), rate):
        outputs = [*paid, *said]  # the rest would cost more than it is worth: it goes to the fee
    else:
        return None
    return Spend(Transaction(inputs, tuple(outputs), lock_time=payment.lock_time), spent)


def _child(
    network: CoinNetwork, payment: CoinPayment, before: Sequence[Spend], rate: int
) -> Spend | None:
    """Return what spends the last rest back to the account and pays for all of them."""
    at = home(network, payment.committee, payment.account, payment.owner)
    parent = before[-1].transaction
    places = [place for place, one in enumerate(parent.outputs) if one.locking == at.locking]
    if not places:
        return None
    value = parent.outputs[places[-1]].value
    inputs = (Input(Outpoint(parent.txid, places[-1])),)
    size = _size(inputs, [CoinOutput(0, at.locking)])
    whole = size + sum(
        _size(spend.transaction.inputs, spend.transaction.outputs) for spend in before
    )
    rest = value - max(_fee(size, 1000), _fee(whole, rate) - sum(spend.fee for spend in before))
    if rest < network.dust:
        return None
    child = Transaction(inputs, (CoinOutput(rest, at.locking),), lock_time=payment.lock_time)
    return Spend(child, ((at, value),))


def choose(coins: Sequence[Coin], rate: int) -> tuple[Coin, ...]:
    """Return which coins of an account a payment spends: all that bear their fee, by outpoint.

    Above `MAX_COINS` it takes the largest. So small coins are gathered on the way.
    """
    worth = [coin for coin in coins if coin.value > _fee(INPUT_VSIZE, rate)]
    largest = sorted(worth, key=lambda coin: (-coin.value, coin.outpoint))[:MAX_COINS]
    return tuple(sorted(largest, key=lambda coin: coin.outpoint))
