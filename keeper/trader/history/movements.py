"""List the changes of an account's balances, from its vaults' events.

A vault logs only the new `Balance`. The events beside it show the cause:

    a deposit      Balance, Deposited (before contract version 5, no decision in the receipt)
    a withdrawal   WithdrawRequested, Balance; or a fall while the owner's exit is open
    a payment      any other fall: keepers collect a loss, a fee or a loan for a pool
    a payout       a rise after a decision: a pool pays a profit, or a lender that leaves

A queued amount that returns reverses its own kind. A move to a successor vault is no movement.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from keeper.chain.port import Log
from keeper.common.errors import UnreachableError
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, symbol_text
from keeper.contracts.records.events import LEAF_USED_TOPIC, unsigned
from keeper.contracts.records.vault import (
    BALANCE_TOPIC,
    DEPOSITED_TOPIC,
    EXIT_TOPIC,
    FINISHED_TOPIC,
    STOPPED_TOPIC,
    WITHDRAW_REQUESTED_TOPIC,
)
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot.clearing.balances import PAR_E8
from keeper.trader.account.logs import ChainLogs
from keeper.trader.account.past_values import PastValues
from keeper.trader.connection.reader import find_token
from keeper.trader.connection.session import hex_of

MovementKind = Literal["deposit", "withdrawal", "payment", "payout"]
_DEPOSIT, _PAYOUT, _RETURN = range(3)
_CAUSES = {LEAF_USED_TOPIC: _PAYOUT, FINISHED_TOPIC: _PAYOUT, STOPPED_TOPIC: _RETURN}


@dataclass(frozen=True, slots=True)
class BalanceMovement:
    """A change of a balance.

    Args:
        kind: a "deposit" or a "withdrawal" moves tokens from or to a wallet. A "payment" goes to a
            pool for a loss, a fee or a loan, and a "payout" comes from one.
        amount: the signed change, in the token's smallest unit.
        value_uusd: the signed value of a payment or payout at the feed's price of that time.
        discount_uusd: the part of a payment's value that settled no debt; 0 for dollars.
        note: says so if a withdrawal has left the balance and still waits in the vault's queue.
        purpose: what a payment or payout was for, such as "loss and trading fee", "loan" or "debt".
        balance: the tokens in that vault afterwards.
    """

    chain: ChainId
    block: int
    time: int
    transaction: str
    kind: MovementKind
    token: str
    decimals: int
    amount: int
    value_uusd: int | None = None
    discount_uusd: int | None = None
    note: str = ""
    purpose: str = ""
    balance: int | None = None


@dataclass(frozen=True, slots=True)
class BalanceChange:
    """The `Balance` event of a movement, with the signed change."""

    log: Log
    token: Token
    kind: MovementKind
    amount: int

    @property
    def is_transfer(self) -> bool:
        """Whether keepers have moved the tokens between the account and a pool."""
        return self.kind in ("payment", "payout")

    def value(self, chain: ChainSpec, past: PastValues, dollars: Sequence[bytes]) -> int:
        """Return the signed µUSD at that time. The settlement assets `dollars` count at par.

        Keepers value another token in the first of them, as this does if the chain has its feed.
        """
        price_e8: int = PAR_E8
        if self.token.asset not in dollars:
            feeds = {feed.market: feed.address for feed in chain.feeds}
            if self.token.asset not in feeds:
                name = symbol_text(self.token.asset)
                raise UnreachableError(f"chain {chain.id} has no feed of {name}")
            price_e8 = past.prices(self.log, feeds[self.token.asset])[0]
            if dollars[0] in feeds and (unit_e8 := past.prices(self.log, feeds[dollars[0]])[0]) > 0:
                price_e8 = price_e8 * PAR_E8 // unit_e8
        divisor: int = 10 ** (self.token.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
        return self.amount * price_e8 // divisor


def balance_changes(chain: ChainSpec, logs: ChainLogs, past: PastValues) -> list[BalanceChange]:
    """Return the changes that the newest unbroken range of blocks shows, oldest first."""
    run = logs.runs[-1] if logs.runs else ()
    changes = list[BalanceChange]()
    for at, token, amount, is_exiting in _differences(chain, run, logs.is_from_start):
        log = run[at]
        neighbours = {
            (other.topics[0], other.position - log.position)
            for other in run[max(0, at - 1) : at + 2]
            if other.transaction == log.transaction
        }
        kind: MovementKind
        if amount < 0:
            is_released = (WITHDRAW_REQUESTED_TOPIC, -1) in neighbours
            kind = "withdrawal" if is_released or is_exiting else "payment"
        elif changes and _is_migration(changes[-1], log, amount):
            changes.pop()
            continue
        elif (DEPOSITED_TOPIC, 1) in neighbours:
            kind = "deposit"
        elif (cause := past.from_receipt(log, _cause)[0]) == _RETURN:
            queued = (one for one in changes[::-1] if (one.token, one.amount) == (token, -amount))
            kind = next((one.kind for one in queued), "payment")
        else:
            kind = "payout" if cause == _PAYOUT else "deposit"
        changes.append(BalanceChange(log, token, kind, amount))
    return changes


def _differences(
    chain: ChainSpec, run: Sequence[Log], is_from_start: bool
) -> Iterator[tuple[int, Token, int, bool]]:
    """Yield each `Balance` event's index, token and change, and whether an exit is open."""
    balances, exiting = dict[tuple[bytes, bytes], int](), dict[bytes, bool]()
    for at, log in enumerate(run):
        if log.topics[0] == EXIT_TOPIC:
            exiting[log.address] = bool(unsigned(log.data, 0))
        elif log.topics[0] == BALANCE_TOPIC and (
            token := find_token(chain, hex_of(log.topics[2][12:]))
        ):
            place = log.address, token.address
            before = balances.get(place, 0 if is_from_start else None)
            balances[place] = unsigned(log.data, 0)
            if before is not None and balances[place] != before:
                yield at, token, balances[place] - before, exiting.get(log.address, False)


def _is_migration(last: BalanceChange, log: Log, amount: int) -> bool:
    is_same = (last.log.transaction, last.log.topics) == (log.transaction, log.topics)
    return is_same and last.log.address != log.address and last.amount == -amount


def _cause(earlier: Sequence[Log]) -> list[int]:
    """Return the cause of a rise, given the vault's earlier logs in the same transaction."""
    causes = [_CAUSES[log.topics[0]] for log in earlier if log.topics[0] in _CAUSES]
    return causes[-1:] or [_DEPOSIT]
