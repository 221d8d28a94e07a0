"""The conditions that say whether a keeper can verify the network's views from its own indexes."""

from collections.abc import Callable, Iterator, Mapping

from keeper.chain.evm.client import EvmChain
from keeper.chain.index.watcher import Watcher
from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.formatting import chain_name
from keeper.common.timing.clock import CLOCK, NEVER, Clock, Instant
from keeper.common.units import ChainId
from keeper.network.epoch.final_state import FinalState

VALIDATED_S = 20.0
"""A keeper is not ready once it has derived none of the final views of this long."""
REMEMBERED_S = 600.0
"""How long a repaired index is reported. A repair takes seconds, and leaves the endpoint faulty."""


class IndexConditions:
    """Reports wrong and unaudited indexes. `state` returns the active epoch's final views."""

    def __init__(
        self,
        watchers: Mapping[ChainId, Watcher],
        state: Callable[[], FinalState | None],
        clock: Clock = CLOCK,
    ) -> None:
        self._watchers, self._state, self._clock = watchers, state, clock
        self._repairs: dict[ChainId, tuple[int, Instant]] = dict.fromkeys(watchers, (-1, NEVER))
        """The block at which each index last differed, and when it was first seen repaired."""

    def conditions(self) -> Iterator[Condition]:
        """Yield the current conditions."""
        yield self._validation()
        for chain, watcher in self._watchers.items():
            yield self._root(chain, watcher)
            if watcher.unproven:
                cause = f"{chain_name(chain)}: no state proof audits the index: {watcher.unproven}"
                yield bad("unproven", str(chain), cause)

    def _validation(self) -> Condition:
        """Compare with the last final view. Other conditions fail if that one is old."""
        state = self._state()
        if state is None or state.final_at is None:
            return unknown("not_validating")
        if state.outdated or state.application.rule_sets.lacks_quorum:
            return unknown("not_validating")  # `outdated` or `rules_differ` names the cause
        if state.validated_at is not None and state.final_at - state.validated_at <= VALIDATED_S:
            return ok("not_validating")
        fetching_s = state.final_at - (state.fetching_since or state.final_at)
        if fetching_s <= VALIDATED_S:  # the first views after a start or a pause are often fetched
            return unknown("not_validating", "", "this keeper has validated no recent view yet")
        cause = (
            f"this keeper has validated no final view for {fetching_s:.0f} s, and takes its state"
            " from peers"
        )
        step = Remedy("See which chain lags or differs:", "keeper status")
        return bad("not_validating", "", cause, step)

    def _root(self, chain: ChainId, watcher: Watcher) -> Condition:
        block, outcome = watcher.differs_at, "is repairing"
        if block is None:
            block, outcome = watcher.last_difference, "has repaired"
            if self._repairs[chain][0] != block:
                self._repairs[chain] = block, self._clock.now()
            if self._clock.age_s(self._repairs[chain][1]) > REMEMBERED_S:
                return ok("index_differs", str(chain))
        source = "its daemons"
        if isinstance(watcher.chain, EvmChain):
            source = ", ".join(sorted(each.rpc.name for each in watcher.chain.endpoints.health))
        cause = (
            f"{chain_name(chain)}: the logs from {source} gave another root at block {block:,}"
            f" than the members agreed on; the keeper {outcome} its index"
        )
        step = Remedy("Replace that endpoint or add a second provider, and check:", "keeper doctor")
        return bad("index_differs", str(chain), cause, step, tolerated=watcher.differs_at is None)
