"""Build a view's marks, which its margins, the rules and the risk report share."""

from collections.abc import Mapping

from keeper.chain.index.table import Table
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.positions import funding
from keeper.margin.marks import Marks
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import MarginParameters
from keeper.snapshot.decisions import AgreedPrice, CutBlock


def marks_of(
    network: NetworkSpec,
    parameters: MarginParameters,
    prices: Mapping[bytes, AgreedPrice],
    tables: Mapping[ChainId, Table],
    cut: Mapping[ChainId, CutBlock],
    now_ms: int,
) -> Marks:
    """Return the agreed prices, the funding indices and the age of each chain's state."""
    ages = {
        chain: max(0, ceil_div(now_ms - ref.timestamp * 1000, 1000)) for chain, ref in cut.items()
    }
    answers = {market: price.price_e8 for market, price in prices.items()}
    return Marks(answers, funding(network, tables), parameters, ages)
