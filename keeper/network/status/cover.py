"""Report each liquidity pool's cover as conditions and metrics."""

import math
from collections.abc import Callable, Iterator

from keeper.common.amounts import truncated_dollars
from keeper.common.condition import Condition, Remedy, bad, graded, ok, unknown
from keeper.common.formatting import chain_name, rate_text, utc_time
from keeper.common.metrics import Metrics
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts.records.positions import pool_account
from keeper.margin.cover import CHARGE_AFTER_S, RESERVED_PPM, CoverLevel, PoolCover, cover_text
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.settings.network import NetworkSpec
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot.clearing.valuation import covers_in

_GRADES = ("pool_insolvent", "pool_cover")


class CoverReport:
    """Reports the pools of the newest view. `snapshots` returns None between epochs."""

    def __init__(self, snapshots: Callable[[], SnapshotRoutes | None], metrics: Metrics) -> None:
        self._snapshots = snapshots
        self._cover = metrics.gauge(
            "keeper_pool_cover", "A pool's cover; deleveraging begins below 1.", ("chain",)
        )
        self._value = metrics.gauge(
            "keeper_pool_value_usd", "A pool's value after all gains.", ("chain",)
        )
        self._payable = metrics.gauge(
            "keeper_pool_payable_ratio", "The share of each gain that a pool can pay.", ("chain",)
        )

    def conditions(self) -> Iterator[Condition]:
        """Yield the current conditions, and update the metrics."""
        if (snapshots := self._snapshots()) is None or snapshots.newest is None:
            yield from map(unknown, _GRADES)
            return
        for chain, pool in covers_in(snapshots.newest.state.rules).items():
            cover = (
                math.copysign(math.inf, pool.value) if pool.cover_ppm is None else pool.cover_ppm
            )
            self._cover.labels(str(chain)).set(cover / PPM)
            self._value.labels(str(chain)).set(pool.value / PPM)
            self._payable.labels(str(chain)).set(pool.payable_ppm / PPM)
            yield from graded(_GRADES, _condition(snapshots.setting.network, chain, pool))


def _condition(network: NetworkSpec, chain: ChainId, pool: PoolCover) -> Condition:
    name, subject = f"the pool on {chain_name(chain)}", str(chain)
    missing = pool.requirement * RESERVED_PPM // PPM - pool.value
    if pool.level is CoverLevel.COVERED or missing < PPM:
        return ok("pool_cover", subject)
    if pool.level is CoverLevel.INSOLVENT:
        cause = (
            f"{name} lacks {truncated_dollars(-pool.value)} and can pay"
            f" {rate_text(pool.payable_ppm)} of its traders' gains; they bear the rest once its"
            f" net exposure is closed, from {utc_time(pool.insolvent_since + CHARGE_AFTER_S)} on"
        )
        gift = "To spare them, give that amount by the vault's `deposit_for` to the account:"
        remedy = Remedy(gift, "0x" + pool_account(network, chain).hex())
        return bad("pool_insolvent", subject, cause, remedy)
    cause = f"{name} has a cover of {cover_text(pool.cover_ppm)}; below 1 keepers close positions"
    amount = ceil_div(max(missing, MIN_CAPITAL_UUSD), PPM)
    command = f"keeper trade pool lend {amount} --chain {chain} --key FILE"
    return bad("pool_cover", subject, cause, Remedy("A lender can restore it:", command))
