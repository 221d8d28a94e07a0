"""List the targets that a routing policy cannot meet, each with the limit or fault that binds."""

from collections.abc import Iterator, Mapping, Sequence

from keeper.bridges.limits import RoutingState, binding_limit
from keeper.bridges.shipments import ChainAsset
from keeper.common.condition import Remedy
from keeper.common.pending_work import PendingWork
from keeper.common.units import ChainId
from keeper.network.runners.skips import HINDERED_S, MAX_CAUSES, MAX_REASON
from policies import api
from policies.lib.skip_causes import CLOSED_LANES, SHORT, is_shortfall, refill_task

NAME = "refill of a balance"
_REMEDY = Remedy(
    "Change that setting in keeper.toml, or add funds. See also:", "keeper route lanes"
)


def shortfalls(
    decisions: Sequence[api.Decision],
    refusals: Mapping[bytes, str],
    state: RoutingState,
    hub: ChainId,
) -> list[PendingWork]:
    """Return the unmet targets of one round. `refusals` has the node's reasons by task."""
    places = {refill_task(*place): place for place in state.available}
    causes = {task: f"the node refuses the transfer: {why}" for task, why in refusals.items()}
    skips = (one for one in decisions if isinstance(one, api.Skip) and is_shortfall(one.why))
    sending = (one.crossing for one in state.quotes.values())
    refilled = {(at.destination, at.asset) for at in sending if at.origin in state.busy_chains}
    for skip in skips:
        if places.get(skip.task) in refilled:  # `waiting_transfers` lists the one before it
            continue
        lack, _, cause = skip.why[: 2 * MAX_REASON].partition(f", and {SHORT}; ")
        if (place := places.get(skip.task)) is not None:
            cause = cause.replace(CLOSED_LANES, _limits_into(place, state))
        # The start of a cause identifies its alert.
        causes[skip.task] = f"{cause} ({lack})" if cause else lack
    return [
        PendingWork(NAME, places.get(task, (hub,))[0], task, HINDERED_S, cause, remedy=_REMEDY)
        for task, cause in list(causes.items())[:MAX_CAUSES]
    ]


def without_lanes(hub: ChainId) -> Iterator[PendingWork]:
    """Yield the work of a live policy that has no lane at all."""
    remedy = Remedy("Add a bridge, and restart the keeper:", "keeper bridge add")
    cause = "no configured bridge carries a token of this network"
    yield PendingWork(NAME, hub, None, HINDERED_S, cause, remedy=remedy)


def _limits_into(place: ChainAsset, state: RoutingState) -> str:
    limits = (
        binding_limit(state, lane)
        for lane in state.quotes.values()
        if (lane.crossing.destination, lane.crossing.asset) == place
    )
    return "; ".join(dict.fromkeys(limits)) or "no lane leads there, or none can be read"
