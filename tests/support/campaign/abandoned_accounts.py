"""Leave an account behind as cheaply as the real rules allow, and copy its records.

An outsider funds an account, uses it, and withdraws all that keepers release. It can then use the
same money for the next account, so a flood costs it only what stays locked, and gas.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from keeper.chain.index.table import IndexedLog
from keeper.common.hashing import keccak
from keeper.contracts.records.ledger import LossLedger, decode
from keeper.contracts.records.pool import SHARES_PER_UUSD, PoolShares
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.network.deploy.creation import FILL_FEE
from tests.support.models.clearing import HOUSE, USD, A, B, ClearingEnv, trader

ACCOUNT = trader(99)
_LEFT = 2 * USD
"""The balance that the owner leaves: more than dust, and enough for a tiny position's margin."""


def _run(env: ClearingEnv, views: int) -> None:
    """Decide views in separate netting windows, and deliver their payments and credits."""
    for _ in range(views):
        for chain in env.chains.values():
            chain.elapse(2)
        for decision in env.view().decisions:
            if decision.kind in ("Credit", "Transfer", "Release"):
                env.bring(decision)


def _credit(env: ClearingEnv, limit: int = FILL_FEE + 10_000) -> None:
    env.request_credit(ACCOUNT, limit)
    _run(env, 2)


def _expire_credit(env: ClearingEnv) -> None:
    for chain in env.chains.values():
        chain.elapse(env.chains[B].credits[ACCOUNT][2] + 1 - chain.now)


def _position(env: ClearingEnv) -> None:
    _credit(env)
    env.increase(ACCOUNT, 1)
    _expire_credit(env)


def _reservation(env: ClearingEnv) -> None:
    _credit(env)
    env.chains[B].log("Perps", "Promised(bytes32,uint256)", [ACCOUNT], ["uint256"], FILL_FEE)
    _expire_credit(env)


def _result(env: ClearingEnv, amount: int) -> None:
    env.chains[B].add_realised(ACCOUNT, amount)
    env.chains[B].add_realised(HOUSE, -amount)
    _run(env, 2)


def _lend(env: ClearingEnv, amount: int, part: int = 0) -> None:
    env.request_pool(ACCOUNT, lend=amount)
    _run(env, 4)
    if part:
        env.request_pool(ACCOUNT, part=part)
        _run(env, 4)


STORIES: dict[str, Callable[[ClearingEnv], None]] = {
    "undelivered withdrawal": lambda env: None,
    "position": _position,
    "credit": _credit,
    "reserved credit": _reservation,
    "refused credit": partial(_credit, limit=10**6 * USD),
    "loss of a fee": partial(_result, amount=-FILL_FEE),
    "loss of a unit": partial(_result, amount=-1),
    "profit of a fee": partial(_result, amount=FILL_FEE),
    "small pool deposit": partial(_lend, amount=47 * USD),
    "pool remainder": partial(_lend, amount=200 * USD, part=999_999),
}
"""The owner's actions between its deposit and its withdrawal."""


def abandon(env: ClearingEnv, story: str) -> int:
    """Play a story, try to withdraw all but `_LEFT`, and return the µUSD that stay locked."""
    env.deposit(ACCOUNT, A, 1_000 * USD)
    STORIES[story](env)
    for chain, left in ((B, 0), (A, 49 * USD), (A, _LEFT)):
        if (amount := env.balance(ACCOUNT, chain) - left) > 0:
            env.request_withdraw(ACCOUNT, chain, amount)
            _run(env, 2)
    if story == "undelivered withdrawal":
        env.request_withdraw(ACCOUNT, A, USD)
    lender = _ledger(env).pool_shares.get(B, PoolShares()).lenders.get(ACCOUNT)
    lent = lender.shares // SHARES_PER_UUSD if lender else 0
    return env.balance(ACCOUNT, A) + env.balance(ACCOUNT, B) + lent


def copy(env: ClearingEnv, count: int) -> LossLedger:
    """Give new accounts the abandoned one's records, and return the ledger with their entries."""
    accounts, ledger = [keccak(b"copy %d" % number) for number in range(count)], _ledger(env)
    for model in env.chains.values():
        model.table = model.table.apply(
            [
                IndexedLog(event[:20], (event[20:], account, *topics[1:]), data, model.number + 1)
                for event, rows in model.table.events.items()
                for topics, data in rows
                if topics[:1] == (ACCOUNT,)
                for account in accounts
            ]
        )
    shares = ledger.pool_shares.get(B, PoolShares())
    if ACCOUNT in shares.lenders:
        lenders = {**shares.lenders, **dict.fromkeys(accounts, shares.lenders[ACCOUNT])}
        ledger = replace(ledger, pool_shares={B: replace(shares, lenders=lenders)})
    return ledger.book(
        tuple(
            ((chain, venue, account), amount)
            for (chain, venue, owner), amount in ledger.settled.items()
            if owner == ACCOUNT
            for account in accounts
        )
    )


def _ledger(env: ClearingEnv) -> LossLedger:
    return decode(env.snapshot.state.rules[LEDGER_STATE])
