"""The gas table of the documentation is what the committed bytecode costs, and meets its goals."""

from functools import partial
from types import SimpleNamespace

import pytest

from keeper.common.units import symbol
from keeper.contracts.gas import MEASURED
from keeper.flows.client.connection import Connection
from keeper.flows.client.settler import gas_cost
from tests.support.contract_gas import DOCS, documented, measure


def test_the_documented_gas_is_measured_and_within_its_limits() -> None:
    rows = measure()
    assert [row for row in rows if row.limit is not None and row.gas > row.limit] == []
    by_name = {row.name: row.gas for row in rows}
    few, many = (by_name[f"Awards.execute: winner, n = {n}"] for n in (4, 31))
    assert abs(many - few) < 100  # calldata bytes that happen to be zero
    shown = documented()
    assert list(shown) == [row.name for row in rows], "stale: scripts/benches/gas.py --docs"
    for row in rows:
        assert abs(shown[row.name] - row.gas) <= row.gas // 100, f"stale: {row}"


def test_the_estimates_use_the_documented_measurements() -> None:
    lines = (line.strip("| ").split(" | ") for line in DOCS.read_text().splitlines())
    shown = {name: cells[:2] for name, *cells in lines}
    for name, figures in MEASURED.items():
        assert [int(cell.replace(",", "")) for cell in shown[name]] == pytest.approx(
            figures, rel=0.01
        )


@pytest.mark.parametrize(
    ("amsterdam", "gas"), [(False, 350_000), (True, 350_000 + 89_120 + 800_280)]
)
def test_a_plan_prices_gas_by_the_chains_schedule(amsterdam: bool, gas: int) -> None:
    block = {"number": "0x1", "timestamp": "0x1"} | (
        {"blockAccessListHash": "0x01"} if amsterdam else {}
    )
    answers = {"eth_getBlockByNumber": block, "eth_gasPrice": hex(10**9)}
    connection = SimpleNamespace(request=lambda chain, method, *_: answers[method])
    connection.head = partial(Connection.head, connection)
    prices = {symbol("ETH-USD"): 1_000 * 10**8}
    assert gas_cost(connection, SimpleNamespace(id=1), "order", prices) == gas
