"""The gas table of the documentation is what the committed bytecode costs, and meets its goals."""

from functools import partial
from types import SimpleNamespace

import pytest

from keeper.chain.gas_estimates import CallKind
from keeper.common.units import symbol
from keeper.trader.connection.session import Connection
from keeper.trader.vault.settler import gas_cost
from tests.support.gas.amsterdam import assert_figures
from tests.support.gas.contract_gas import DOCS, documented, measure, measure_amsterdam


@pytest.mark.slow
def test_the_documented_gas_is_measured_and_within_its_limits() -> None:
    rows = measure()
    assert [row for row in rows if row.limit is not None and row.gas > row.limit] == []
    by_name = {row.name: row.gas for row in rows}
    few, many = (by_name[f"Awards.execute: winner, under a stored root, n = {n}"] for n in (4, 31))
    assert abs(many - few) < 100  # calldata bytes that happen to be zero
    shown = documented()
    assert list(shown) == [row.name for row in rows], "stale: scripts/benches/gas.py --docs"
    for row in rows:
        assert abs(shown[row.name] - row.gas) <= row.gas // 100, f"stale: {row}"


ROWS = {
    CallKind.AWARD: "Awards.execute: winner, with 3 of 4 votes",
    CallKind.OPEN_ORDER: "Intents.open",
    CallKind.FILL_ORDER: "Intents.fill",
    CallKind.WITHDRAWAL_REQUEST: "Vault.request_withdraw",
    CallKind.CREDIT_REQUEST: "Perps.request_credit: first",
    CallKind.CREDIT_RENEWAL: "Perps.apply_credit: renewal",
    CallKind.TRADE: "Perps.order to increase: two markets held",
    CallKind.VAULT_TRANSFER: "Vault.transfer",
    CallKind.HEADER: "Snapshots.record_header",
    CallKind.DECIDING_VOTE: "Vault.hand_over: the vote that decides",
}


@pytest.mark.npm
def test_the_estimates_and_the_amsterdam_column_are_measured() -> None:
    lines = (line.strip("| ").split(" | ") for line in DOCS.read_text().splitlines())
    shown = {name: cells[:2] for name, *cells in lines}
    for row in measure_amsterdam():
        if row.gas:
            assert row.gas == pytest.approx(int(shown[row.name][1].replace(",", "")), rel=0.01), row
    for kind, name in ROWS.items():
        assert_figures(kind, *(int(cell.replace(",", "")) for cell in shown[name]))


@pytest.mark.parametrize(("amsterdam", "gas"), [(False, 374_466), (True, 1_477_216)])
def test_a_plan_prices_gas_by_the_chains_schedule(amsterdam: bool, gas: int) -> None:
    block = {"number": "0x1", "timestamp": "0x1"} | (
        {"blockAccessListHash": "0x01"} if amsterdam else {}
    )
    answers = {"eth_getBlockByNumber": block, "eth_gasPrice": hex(10**9)}
    connection = SimpleNamespace(request=lambda chain, method, *_, decode: decode(answers[method]))
    connection.head = partial(Connection.head, connection)
    prices = {symbol("ETH-USD"): 1_000 * 10**8}
    assert gas_cost(connection, SimpleNamespace(id=1), "order", prices) == gas
