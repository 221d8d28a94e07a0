"""The campaign's coins under the previous group key, which a theft has replaced.

The invariant "status": an alert lasts while coins have not left the previous key for a day.
"""

from typing import TYPE_CHECKING

from keeper.devnet.nodes.litecoind import UNITS_PER_COIN
from keeper.network.status.bitcoin_checks import MOVE_S, coin_conditions
from keeper.node.monitoring.conditions import alerts_of
from keeper.snapshot.committee.rotation import rotation_in
from tests.support.campaign.chains import HOUR, START
from tests.support.campaign.invariants import require

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign


def move_coins_late(run: Campaign, at: int, actor: str) -> None:
    """Replace the key while no payment is mined for a day. It happens once in a run."""
    assert run.coins
    if run.counts["late coins"] or any(chain.halted for chain in run.chains):
        return
    if run.council.epoch == 1:  # the campaign's tables lack the first key
        run.thief.steal(at, actor)
        _pass_hours(run, 8)
    account, epoch = run.id(run.coins.holders[0]), run.council.epoch
    run.coins.deposits.append((account, UNITS_PER_COIN))
    _pass_hours(run, 1)
    run.coins.is_congested = True
    run.thief.steal(at, actor)
    _pass_hours(run, 4)
    if has_new_key := run.council.epoch == epoch + 1 > 2:
        run.let_pass(MOVE_S + HOUR)
        require("coins_unmoved" in _alerts(run), "status", "unmoved coins raise no alert")
        run.counts["late coins"] += 1
    run.coins.is_congested = False
    if has_new_key:
        _pass_hours(run, 8)
        require("coins_unmoved" not in _alerts(run), "status", "moved coins keep their alert")


def _pass_hours(run: Campaign, hours: int) -> None:
    for _ in range(2 * hours):
        run.let_pass(HOUR // 2)


def _alerts(run: Campaign) -> set[str]:
    """Return the kinds of alert that members derive from the newest view."""
    rotation, cache = rotation_in(run.snapshot.state.rules), run.snapshot.cache
    assert rotation
    assert cache
    began_s = START + rotation.since * run.network.tick_ms // 1_000
    found = coin_conditions(run.network, cache.sources.tables, rotation.epoch, began_s, run.now)
    return {alert.kind for alert in alerts_of(found)}
