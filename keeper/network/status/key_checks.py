"""The conditions of a keeper's key share, and of the records that restore it."""

from collections.abc import Iterator
from pathlib import Path

from keeper.common.condition import Condition, Remedy, bad, check, ok, unknown
from keeper.common.schedule import Schedule
from keeper.common.timing.clock import CLOCK, Clock
from keeper.contracts.records.committee import FIRST_EPOCH
from keeper.network.epoch.key_files import epochs_without_backup
from keeper.network.epoch.manager import EpochManager
from keeper.network.epoch.pending_keys import PendingKey
from keeper.network.epoch.records import FIND_RECORD

FILES_S = 5.0
"""The interval for reading which records a backup holds."""
MAX_INDEX_LAG_S = 12 * 3_600
"""More than any chain's finality, and less than the default timelock of a committee change."""
BACK_UP = Remedy("Create a backup, and move it to another machine:", "keeper backup create FILE")
WITHDRAW = Remedy(
    "Ask all traders and lenders to withdraw now, because the old key expires on the chain that has"
    " changed. Keep the members running until they are paid."
)


class KeyConditions:
    """Reports whether this keeper can sign, and whether a key could be lost."""

    def __init__(self, epochs: EpochManager, folder: Path, clock: Clock = CLOCK) -> None:
        self._epochs, self._folder = epochs, folder
        self._reads = Schedule(clock=clock)
        self._unsaved: list[int] = []

    def conditions(self) -> Iterator[Condition]:
        """Yield the current conditions."""
        yield self._share()
        if (newest := self._epochs.registry.newest()) is None:
            yield from map(unknown, ("key_backup", "key_record", "keys_differ"))
            return
        if self._reads.start_if_due(FILES_S):
            self._unsaved = epochs_without_backup(self._folder, self._first_to_save(newest.number))
        causes = (f"no backup has the key of epoch {epoch}" for epoch in self._unsaved)
        yield check("key_backup", "", "; ".join(causes), BACK_UP)
        yield self._record()
        yield self._split()

    def _first_to_save(self, current: int) -> int:
        """Leave the first key out on a devnet, and until a backup would have an agreed state."""
        is_exempt = self._epochs.has_quick_keys or self._epochs.rotation() is None
        return max(current, FIRST_EPOCH + is_exempt)

    def _share(self) -> Condition:
        epochs = self._epochs
        if epochs.committee is None:
            return unknown("key_share")
        epoch = epochs.committee.epoch
        step = Remedy(FIND_RECORD, epochs.records.recover_command(epoch))
        if epochs.lacks_share:
            cause = f"this member has no key share for epoch {epoch}, and no peer has its record"
            return bad("key_share", "", cause, step)
        if epochs.shares is None:
            return (ok if epochs.phase == "follower" else unknown)("key_share")
        if not epochs.shares.is_compared:
            return unknown("key_share", "", "its key share is not compared with a member's yet")
        cause = (
            "several members' signature shares do not fit this member's key share, which may be"
            " from before a resharing, and no peer supplies a later record"
        )
        return check("key_share", "", cause if epochs.shares.is_outvoted else "", step)

    def _record(self) -> Condition:
        if not (lacking := self._epochs.records.lacking):
            return ok("key_record")
        key, counts_seconds = lacking[0], self._epochs.parts.network.contracts.counts_seconds
        cause = (
            f"{key.text(counts_seconds=counts_seconds)}, but no linked keeper has the record"
            " of its key, so nobody could sign with it"
        )
        find = Remedy(FIND_RECORD, self._epochs.records.recover_command(key.epoch))
        otherwise = Remedy(key.replacement(self._epochs.rotation()))
        return bad("key_record", "", cause, find, otherwise, tolerated=key.installed_on is None)

    def _split(self) -> Condition:
        """Report a chain that lacks an installed key, unless the members are proposing it there."""
        epochs = self._epochs
        keys, state = epochs.records.pending_keys(), epochs.rotation()
        if not keys or not keys[0].lacking_on:
            return ok("keys_differ")
        if state is None or self._may_miss_proposal(keys[0]):
            return unknown("keys_differ")
        if [key.group_key for key in keys] == [state.group_key]:
            return ok("keys_differ")
        cause = keys[0].text(counts_seconds=epochs.parts.network.contracts.counts_seconds)
        if len(keys) > 1 or state.group_key:
            return bad("keys_differ", "", f"{cause}, so the change cannot be completed", WITHDRAW)
        step = Remedy(
            "Keep all members of that committee bonded and running, with the record of its key, so"
            " that they can agree on it again. If they cannot, ask all traders and lenders to"
            " withdraw."
        )
        return bad("keys_differ", "", cause, step)

    def _may_miss_proposal(self, key: PendingKey) -> bool:
        """Return whether each chain that lacks a key is indexed only up to a much earlier time."""
        times = {
            chain: final.timestamp
            for chain, watcher in self._epochs.parts.watchers.items()
            if (final := watcher.index.newest)
        }
        return max(times[chain] for chain in key.lacking_on) < max(times.values()) - MAX_INDEX_LAG_S
