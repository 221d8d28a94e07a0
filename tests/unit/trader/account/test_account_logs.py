"""An account's events are read within a budget, however old the network is."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from keeper.chain.endpoints import Endpoints
from keeper.chain.rpc import RpcError
from keeper.contracts.records.perps import ORDERED_TOPIC
from keeper.trader.account import logs as account_logs
from keeper.trader.account.logs import MAX_QUERIES, AccountLogs
from keeper.trader.connection.reader import Head
from keeper.trader.connection.session import hex_of
from keeper.trader.history.fills import HistoryEntry, TradeHistory
from tests.support.models.clearing import B, chain_spec

YEAR = 365 * 43_200


class OldChain:
    """A connection and its endpoint, whose chain has the account's orders in some blocks."""

    name, index, account = "endpoint", 0, bytes(32)

    def __init__(self, max_blocks, orders):
        self.max_blocks, self.orders = max_blocks, orders
        self.height, self.branch, self.queries = YEAR, b"first", 0

    def head(self, _):
        return Head(self.height, 0)

    def events_head(self, _, head):
        return head

    def seldom(self, _, read):
        return read()

    def request(self, *_, decode):
        return self.branch

    def run(self, _, work):
        async def attempt():
            return await work(SimpleNamespace(endpoints=Endpoints([self], quorum=1)))

        return trio.run(attempt)

    async def call(self, _, params):
        self.queries += 1
        first, last = (int(params[0][end], 16) for end in ("fromBlock", "toBlock"))
        if last - first >= self.max_blocks:
            raise RpcError(self.name, -32602, "range exceeds limit")
        row = dict.fromkeys(("blockHash", "transactionHash"), hex_of(bytes(32)))
        row |= {"address": hex_of(bytes(20)), "topics": [hex_of(ORDERED_TOPIC)], "logIndex": "0x0"}
        return [
            row | {"blockNumber": hex(block), "data": hex_of(number.to_bytes(32))}
            for number, block in enumerate(self.orders, 1)
            if first <= block <= last
        ]

    def read(self, folder):
        """Return the orders' blocks and whether they are complete, as a new process reads them."""
        self.queries = 0
        logs = AccountLogs(self, folder).read(chain_spec(B))
        assert self.queries <= MAX_QUERIES
        return [log.block.number for log in logs.since(0)], logs.unread is None


@pytest.fixture(autouse=True)
def without_vaults(monkeypatch):
    monkeypatch.setattr(account_logs, "vaults", lambda *_: [])


def test_a_year_is_read_at_once_and_only_new_blocks_afterwards(tmp_path):
    chain = OldChain(YEAR, [5, YEAR - 1])
    assert chain.read(tmp_path) == (chain.orders, True)
    chain.height, chain.orders[1] = YEAR + 100, YEAR + 2  # a short reorg moved the order
    assert (chain.read(tmp_path), chain.queries) == ((chain.orders, True), 1)


@pytest.mark.parametrize("max_blocks", [10, 10_000])
def test_a_limited_plan_gives_the_newest_first_and_continues_at_the_next_call(tmp_path, max_blocks):
    chain = OldChain(max_blocks, [YEAR - 28 * max_blocks, YEAR - 3])
    assert chain.read(tmp_path) == ([YEAR - 3], False)
    assert chain.read(tmp_path) == (chain.orders, True)
    chain.height += 25 * max_blocks
    assert [chain.read(tmp_path)[1] for _ in range(2)] == [False, True]


def test_a_replaced_chain_or_a_damaged_file_is_read_again(tmp_path):
    chain = OldChain(YEAR, [5])
    chain.read(tmp_path)
    chain.branch, chain.orders = b"second", [7]
    assert chain.read(tmp_path) == ([7], True)
    next(tmp_path.glob("*.json")).write_bytes(b'{"logs": [\xff')
    assert chain.read(tmp_path) == ([7], True)


def test_a_markets_name_stays_text_in_csv():
    entry = replace(HistoryEntry(B, 1, 0, "0x01", "close", "=A1,B", 2), size=-150)
    assert ',close,"\'=A1,B",-1.50,,,,0x01,' in TradeHistory((entry,), ()).csv()
