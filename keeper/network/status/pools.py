"""Describe each venue's liquidity pool, for the API, the dashboard and `keeper trade pool show`."""

from functools import partial

from msgspec.structs import replace

from keeper.common.units import ChainId
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import PoolShares
from keeper.contracts.records.positions import ledger_in
from keeper.margin.borrowing import utilization_ppm
from keeper.margin.cover import PoolCover
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.pools.pool_value import pool_payments, volatile_values
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.queries.account_basis import lender_share
from keeper.snapshot.queries.objects import PoolStatus
from keeper.snapshot.types import EpochSetting, Snapshot


def pool_statuses(
    setting: EpochSetting, snapshot: Snapshot, lender: bytes | None = None
) -> list[PoolStatus]:
    """Return the pools of a snapshot, with an account's share of those whose value is known."""
    ledger = ledger_in(snapshot.state.rules)
    covers = covers_in(snapshot.state.rules)
    parameters = snapshot.parameters(setting)
    paying = pool_payments(setting.network, parameters, snapshot.state.outstanding)
    volatile = partial(volatile_values, setting.network, parameters, snapshot.book, paying)
    pools = [
        pool_status(spec.id, ledger, parameters, covers.get(spec.id), volatile(spec.id))
        for spec in setting.network.chains
        if spec.contract("Perps") is not None
    ]
    for index, pool in enumerate(pools):
        if lender is not None and pool.value_uusd is not None:
            shares = ledger.pool_shares.get(ChainId(pool.chain), PoolShares())
            pools[index] = replace(pool, **lender_share(shares, lender, pool.value_uusd))
    return pools


def pool_status(
    chain: ChainId,
    ledger: LossLedger,
    parameters: Parameters,
    cover: PoolCover | None,
    volatile: dict[str, int],
) -> PoolStatus:
    """Return one pool. Its rates are 0 under rules without a borrowing fee."""
    index, clearing = ledger.borrowing.get(chain), parameters.clearing
    return PoolStatus(
        chain=chain,
        capacity_uusd=index.capacity if index else None,
        utilization_ppm=utilization_ppm(index.reserved, index.capacity) if index else None,
        borrowing_rate_ppm=index.rate_ppm if index else 0,
        yield_ppm=index.yield_ppm if index else 0,
        kink_ppm=clearing.borrowing_kink_ppm,
        kink_rate_ppm=clearing.borrowing_kink_rate_ppm if index else 0,
        max_rate_ppm=clearing.borrowing_max_rate_ppm if index else 0,
        level=cover.level if cover else None,
        value_uusd=cover.value if cover else None,
        cover_ppm=cover.cover_ppm if cover else None,
        payable_ppm=cover.payable_ppm if cover else None,
        target_rate_ppm=index.target_ppm if index and index.target_ppm else None,
        volatile_uusd=volatile,
    )
