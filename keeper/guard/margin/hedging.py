"""The pairs of a running guard: their records, and their effect on an account's protection.

A hedged pair is a long and a short (its legs) in one asset. A leg's scale is its size relative to
the declared size, and an open delta is the value by which the legs differ. A weakness is a reason
why one leg could not be reduced to follow the other. The rules are in `pairs.py`.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

import structlog

from keeper.common.errors import StoreBlockedError
from keeper.guard.journal import Blocking
from keeper.guard.margin.pairs import HedgeInputs, Pair, PairStatus, plan_hedged
from keeper.guard.margin.store import MarginStore
from keeper.guard.planner import AccountPlan, PlannedAccount
from keeper.guard.protection import Protection, ProtectionState

log = structlog.get_logger(__name__)

MATCH_S = 30
"""An open delta is overdue after this time: two readings, the settling time, and a transaction."""


class HedgeMonitor:
    """Keeps the pairs between two plans."""

    def __init__(self, store: MarginStore, blocking: Blocking) -> None:
        self._store, self._blocking = store, blocking
        self._pairs: dict[bytes, Pair] = {}
        self._unsaved: dict[bytes, Pair] = {}
        self.statuses: list[PairStatus] = []
        self._by_account: dict[bytes, list[PairStatus]] = {}

    def reload(self) -> None:
        """Load the pairs that commands added, and forget those that they deleted."""
        self._pairs = {pair.id: self._pairs.get(pair.id, pair) for pair in self._store.pairs()}

    def plan(
        self,
        accounts: Mapping[bytes, PlannedAccount],
        reserves: Mapping[str, int],
        hedge_inputs: HedgeInputs,
    ) -> tuple[dict[bytes, PlannedAccount], dict[bytes, AccountPlan]]:
        """Return the planner's inputs and the decisions for all accounts."""
        since = {
            status.pair.id: status.open_since_s
            for status in self.statuses
            if status.open_since_s is not None
        }
        inputs, decisions, self.statuses = plan_hedged(
            accounts,
            reserves,
            list(self._pairs.values()),
            replace(hedge_inputs, open_since_s=since),
        )
        self._by_account = {}
        for status in self.statuses:
            pair = status.pair
            if pair != self._pairs[pair.id]:
                self._pairs[pair.id] = self._unsaved[pair.id] = pair
            for leg in pair.legs:
                self._by_account.setdefault(leg.account, []).append(status)
        return inputs, decisions

    async def save(self) -> None:
        """Write the pairs whose scale has changed. After a failure the next call tries again."""
        batch, self._unsaved = self._unsaved, {}
        try:
            if batch:
                await self._blocking(partial(self._store.update_pairs, batch.values()))
        except StoreBlockedError as error:
            log.warning("guard_not_stored", error=str(error))
            self._unsaved = batch | self._unsaved

    def pairs_of(self, key: bytes) -> list[PairStatus]:
        """Return the pairs that an account is a leg of."""
        return self._by_account.get(key, [])

    def amend(self, key: bytes, protection: Protection, now_s: int, *, live: bool) -> Protection:
        """Return an account's protection with the open deltas and weaknesses of its pairs."""
        for status in self.pairs_of(key):
            state = protection.state
            if status.open_since_s is not None:
                late = now_s - status.open_since_s > MATCH_S or not live
                if state in (
                    ProtectionState.PROTECTED,
                    ProtectionState.DEGRADED,
                    ProtectionState.RESCUING,
                ):
                    state = (
                        ProtectionState.RESCUING if status.matching else ProtectionState.DEGRADED
                    )
                    state = ProtectionState.OVERDUE if late else state
                reason = f"{status.text}; {protection.reason}"
                protection = replace(
                    protection, state=state, reason=reason, open_delta=status.delta
                )
            elif status.weakness and state is not ProtectionState.UNKNOWN:
                state = ProtectionState.DEGRADED if state is ProtectionState.PROTECTED else state
                reason = f"{protection.reason}; {status.weakness}"
                protection = replace(protection, state=state, reason=reason)
        return protection
