"""Hold the state of hedged pairs across the guard's planning rounds, and report it per account.

A hedged pair is a long and a short (its legs) in one asset. If one leg shrinks, the guard reduces
the other to match it, by the rules in `pairs.py`. The open delta is the value by which the legs
differ. An account's `Protection` is the status that commands, metrics and alerts show for it.
`reserves` are the keeper's balances that several accounts may draw on. `HedgeInputs` holds the
time, the accounts' venue readings and the guard's recorded actions. `run_blocking` runs a function
that waits for the disk.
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

REBALANCE_TIMEOUT_S = 30
"""An open delta is overdue after this time. It covers two polls, a transaction, and the guard's
wait for the trader to change the other leg."""


class HedgeMonitor:
    """Plans with the declared pairs, and stores their changes."""

    def __init__(self, store: MarginStore, run_blocking: Blocking) -> None:
        self._store, self._run_blocking = store, run_blocking
        self._pairs: dict[bytes, Pair] = {}
        self._unsaved: dict[bytes, Pair] = {}
        self.statuses: list[PairStatus] = []
        self._by_account: dict[bytes, list[PairStatus]] = {}

    def reload(self) -> None:
        """Load the pairs that were added through the CLI, and forget the deleted ones."""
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
        """Write the pairs whose size has changed. After a failure the next call tries again."""
        batch, self._unsaved = self._unsaved, {}
        try:
            if batch:
                await self._run_blocking(partial(self._store.update_pairs, batch.values()))
        except StoreBlockedError as error:
            log.warning("guard_not_stored", error=str(error))
            self._unsaved = batch | self._unsaved

    def pairs_of(self, key: bytes) -> list[PairStatus]:
        """Return the pairs that an account is a leg of."""
        return self._by_account.get(key, [])

    def apply_pair_status(
        self, key: bytes, protection: Protection, now_s: int, *, live: bool
    ) -> Protection:
        """Lower an account's status if its pair has an open delta or a leg cannot be reduced.

        An open delta gives RESCUING while the legs are being matched, otherwise DEGRADED (not fully
        protected), and OVERDUE after the timeout or if the keeper is not live.
        """
        for status in self.pairs_of(key):
            state = protection.state
            if status.open_since_s is not None:
                late = now_s - status.open_since_s > REBALANCE_TIMEOUT_S or not live
                if state in (
                    ProtectionState.PROTECTED,
                    ProtectionState.DEGRADED,
                    ProtectionState.RESCUING,
                ):
                    state = (
                        ProtectionState.RESCUING
                        if status.is_rebalancing
                        else ProtectionState.DEGRADED
                    )
                    state = ProtectionState.OVERDUE if late else state
                reason = f"{status.text}; {protection.reason}"
                protection = replace(
                    protection, state=state, reason=reason, open_delta=status.delta
                )
            elif status.cannot_reduce_reason and state is not ProtectionState.UNKNOWN:
                state = ProtectionState.DEGRADED if state is ProtectionState.PROTECTED else state
                reason = f"{protection.reason}; {status.cannot_reduce_reason}"
                protection = replace(protection, state=state, reason=reason)
        return protection
