"""List the calls of `Perps.settle`, for markets whose accrued funding the margins omit."""

from collections.abc import Iterator

from keeper.chain.index.table import Table
from keeper.common.units import ceil_div
from keeper.contracts import encode_call
from keeper.contracts.records import perps
from keeper.margin.columns import LEG_NOTIONAL
from keeper.network.duties.due_calls.call import Check, DueCall, worth_gas_uusd
from keeper.settings.network import ChainSpec
from keeper.snapshot.types import EpochSetting, Snapshot

MARKETS_S = 60
"""The interval of `market_calls`, which reads all positions."""
_FUNDING_ONE = 10**12


def market_calls(
    setting: EpochSetting, snapshot: Snapshot, spec: ChainSpec, table: Table
) -> Iterator[DueCall]:
    """Yield a chain's calls for the markets with open positions."""
    venue, book, parameters = spec.contract("Perps"), snapshot.book, snapshot.parameters(setting)
    if venue is None:
        return
    everyone, indices = book.without(()), perps.funding(spec, table)
    positions = book.open_positions(everyone, lambda key: key.chain == spec.id)
    for key, notional in book.sum_by_key(LEG_NOTIONAL, positions).items():
        market = key[3]
        price = snapshot.state.prices.get(market)
        if price is not None and not price.stale and notional:
            # At this change of the index, the positions' funding is worth the gas.
            unit = 10 ** (parameters.margin.market_of[market].decimals + 2)
            least, index = worth_gas_uusd(parameters, spec.id), indices.get(market, 0)
            step = ceil_div(least * _FUNDING_ONE * price.price_e8, notional * unit)
            current = encode_call("Perps", "funding_index", market)
            yield DueCall(
                spec.id,
                venue,
                "settle",
                (bytes(32), market),
                occasion=index,
                first=index,
                check=Check(range(index - step + 1, index + step), current),
                turn_s=parameters.margin.chain_of[spec.id].finality_s + MARKETS_S,
            )
