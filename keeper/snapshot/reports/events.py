"""Hold the unfinalized logs that one member has read on one chain, and turn them into facts."""

from collections import deque
from collections.abc import Callable, Iterable, Mapping

from keeper.chain.index.table import IndexedLog
from keeper.common.abi import word
from keeper.contracts.records.events import address, signed, unsigned
from keeper.contracts.records.perps import CREDIT_REQUESTED_TOPIC, POSITION_TOPIC, REALISED_TOPIC
from keeper.contracts.records.vault import DEPOSITED_TOPIC, WITHDRAW_REQUESTED_TOPIC
from keeper.settings.network import ChainSpec
from keeper.snapshot.reports.facts import Fact, FactKey, FactKind, Facts, SeenRequest

_TOKEN_TOPICS = DEPOSITED_TOPIC, WITHDRAW_REQUESTED_TOPIC
REPORTED_TOPICS = CREDIT_REQUESTED_TOPIC, POSITION_TOPIC, REALISED_TOPIC, *_TOKEN_TOPICS
"""The first indexed argument of each is the account."""
MAX_LOGS = 200_000
"""About 100 MB: 40 trades a second for 20 minutes.

Flood: anyone can exceed it for $20 of gas. Logs that others supersede are dropped first, and then
the accounts with the least at stake.
"""

Stake = Callable[[bytes], int]
"""Returns what an account has at stake: µUSD in the agreed state, or `deposited` on any chain."""


class RecentEvents:
    """The logs of a chain's venue and vaults in the blocks after `since`, up to `head`."""

    def __init__(
        self, spec: ChainSpec, since: int, stake: Stake = lambda _: 0, newcomer: Stake = lambda _: 0
    ) -> None:
        """Rank accounts by their agreed `stake`, and those without one by `newcomer`."""
        self.chain, self.since, self.head = spec.id, since, since
        self._spec, self._stake, self._newcomer = spec, stake, newcomer
        self._decimals = {token.address: token.decimals for token in spec.tokens}
        self.dropped: dict[bytes, int] = {}
        """The accounts with a stake or a trade whose logs were dropped, and the last such block."""
        self._confirmations = 0
        """The depth that `confirmed` last asked for."""
        self.crowded_at = 0
        """The last block at which logs were dropped."""
        self._clear()

    def _clear(self) -> None:
        self.logs = deque[IndexedLog]()
        self.by_account: dict[bytes, deque[IndexedLog]] = {}
        self._requests: dict[bytes, IndexedLog] = {}
        self._deposits = deque[IndexedLog]()
        self._facts: dict[bytes, Facts] = {}

    def extend(self, logs: Iterable[IndexedLog], head: int) -> None:
        """Add the logs up to a new head, in their order."""
        for log in logs:
            if log.topics[0] not in REPORTED_TOPICS or log.block <= self.since:
                continue
            if log.topics[0] not in _TOKEN_TOPICS or address(log.topics[2]) in self._decimals:
                self._add(log)
            if len(self.logs) > MAX_LOGS:
                self._make_room()
                self.crowded_at = log.block
        self.head = head

    def _add(self, log: IndexedLog) -> None:
        topic, account = log.topics[:2]
        self.logs.append(log)
        self.by_account.setdefault(account, deque()).append(log)
        self._facts.pop(account, None)
        if topic == CREDIT_REQUESTED_TOPIC:
            self._requests.pop(account, None)
            self._requests[account] = log
        elif topic == DEPOSITED_TOPIC:
            self._deposits.append(log)

    def _make_room(self) -> None:
        """Free a tenth of the places, and half of them at the cost of accounts without a stake."""
        needed = {account: self._unsuperseded(logs) for account, logs in self.by_account.items()}
        ranks = {account: self._rank(account) for account in needed}
        size = sum(map(len, needed.values()))
        for account in sorted(ranks, key=ranks.__getitem__):
            has_stake = ranks[account][0]
            if size <= MAX_LOGS * (9 if has_stake else 5) // 10:
                break
            logs = needed.pop(account)
            size -= len(logs)
            if has_stake or any(log.topics[0] == POSITION_TOPIC for log in logs):
                self.dropped[account] = self.by_account[account][-1].block
        kept, before = {id(log) for logs in needed.values() for log in logs}, self.logs
        self._clear()
        for log in before:
            if id(log) in kept:
                self._add(log)

    def _unsuperseded(self, logs: deque[IndexedLog]) -> list[IndexedLog]:
        """Return the few logs of an account from which its facts follow, now and later."""
        traded, deep, last = _last_trade(logs), self.logs[-1].block - self._confirmations, {}
        for log in logs:
            if log.topics[0] == DEPOSITED_TOPIC:
                period = max(log.block, deep)
            else:
                period = log.topics[0] != CREDIT_REQUESTED_TOPIC and log.block <= traded
            last[log.address, log.topics, period] = log
        return list(last.values())

    def _rank(self, account: bytes) -> tuple[bool, int, int]:
        stake = self._stake(account)
        return stake > 0, stake, max(self.deposited(account), self._newcomer(account))

    def deposited(self, account: bytes) -> int:
        """Return the largest sum of deposits that an account's logs show, with 18 decimals."""
        sums = (
            unsigned(log.data, 0) * 10**18 // 10 ** self._decimals[address(log.topics[2])]
            for log in self.by_account.get(account, ())
            if log.topics[0] == DEPOSITED_TOPIC
        )
        return max(sums, default=0)

    def prune(self, block: int) -> None:
        """Drop the logs up to a block."""
        self.since = max(self.since, block)
        self.dropped = {account: last for account, last in self.dropped.items() if last > block}
        while self.logs and self.logs[0].block <= block:
            log = self.logs.popleft()
            topic, account = log.topics[:2]
            self._facts.pop(account, None)
            self.by_account[account].popleft()
            if not self.by_account[account]:
                del self.by_account[account]
            if self._requests.get(account) is log:
                del self._requests[account]
            elif topic == DEPOSITED_TOPIC:
                self._deposits.popleft()

    def up_to(self, block: int) -> RecentEvents:
        """Return a copy without the blocks after one, which are then read again."""
        copy = RecentEvents(self._spec, self.since, self._stake, self._newcomer)
        copy.dropped = {account: min(last, block) for account, last in self.dropped.items()}
        copy._confirmations = self._confirmations
        copy.extend((log for log in self.logs if log.block <= block), block)
        return copy

    def requests(self, is_wanted: Callable[[bytes], bool] = bool) -> list[SeenRequest]:
        """Return each wanted account's last request for credit, the newest first."""
        logs = map(self._requests.__getitem__, filter(is_wanted, reversed(self._requests)))
        return [
            (self.chain, log.topics[1], unsigned(log.data, 0), unsigned(log.data, 1))
            for log in logs
        ]

    def facts_of(self, account: bytes) -> Facts:
        """Return an account's deposits, cancellations and trades; none if some were dropped."""
        if account not in self.by_account or account in self.dropped:
            return {}
        if account not in self._facts:
            logs = self.by_account[account]
            facts = self._facts[account] = self._sums(FactKind.DEPOSITS, logs)
            for log in filter(_is_cancellation, logs):
                key = FactKind.CANCELLED, self.chain, account, log.address, address(log.topics[2])
                facts[key] = Fact(unsigned(log.data, 2))
            if trades := _trades(logs):
                facts[FactKind.TRADES, self.chain, account, b"", b""] = trades
        return self._facts[account]

    def confirmed(self, confirmations: int, dust: Mapping[bytes, int] | None = None) -> Facts:
        """Return the deposits that have this many blocks on top of their own.

        A sum below its token's amount in `dust` is left out without being decoded.
        """
        least = {word(token): amount.to_bytes(32) for token, amount in (dust or {}).items()}
        self._confirmations, last = confirmations, self.head - confirmations
        deep = (
            log
            for log in self._deposits
            if log.data >= least.get(log.topics[2], b"") and log.block <= last
        )
        return self._sums(FactKind.CONFIRMED, deep)

    def _sums(self, kind: FactKind, logs: Iterable[IndexedLog]) -> dict[FactKey, Fact]:
        last = {(log.address, *log.topics): log for log in logs if log.topics[0] == DEPOSITED_TOPIC}
        return {
            (kind, self.chain, account, vault, address(token)): Fact(unsigned(log.data, 0))
            for (vault, _, account, token), log in last.items()
        }


def _is_cancellation(log: IndexedLog) -> bool:
    """Return whether a log ends a withdrawal without a payment, which would name its receiver."""
    return log.topics[0] == WITHDRAW_REQUESTED_TOPIC and not unsigned(log.data, 1)


def _last_trade(logs: Iterable[IndexedLog]) -> int:
    """Return the block of the last change of a position's size, or of its first log; else 0."""
    sizes, block = dict[bytes, bytes](), 0
    for log in logs:
        if log.topics[0] == POSITION_TOPIC and sizes.get(log.topics[2]) != log.data[:32]:
            sizes[log.topics[2]], block = log.data[:32], log.block
    return block


def _trades(logs: deque[IndexedLog]) -> Fact | None:
    """Return an account's state after the block of its last trade, or None without a trade.

    Later logs are left out. Anyone can settle an account or pay it a fill fee in every block, and
    members at different heads would then never agree.
    """
    if not (block := _last_trade(logs)):
        return None
    until = [log for log in logs if log.block <= block]
    last = {log.topics[2]: log for log in until if log.topics[0] == POSITION_TOPIC}
    positions = tuple(
        (market, signed(log.data, 0), signed(log.data, 1), signed(log.data, 2))
        for market, log in sorted(last.items())
    )
    results = [log for log in until if log.topics[0] == REALISED_TOPIC]
    return Fact(block, positions, tuple(signed(log.data, 0) for log in results[-1:]))
