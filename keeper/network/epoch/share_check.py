"""Check that the members' key shares come from the same ceremony, and find the newest one.

A resharing keeps the group key, so the chains cannot tell an old share from a new one. A member
that was restored from an earlier backup has a share that fits the registered key, and that no other
member can sign with.

    a member's link comes up, or its signature share is invalid ─▶ ask for its ceremony's record
        the same ─▶ it can sign with this member
        an earlier one ─▶ it counts as absent, and is asked again
        a later one ─▶ this member takes its share from that record
"""

from collections.abc import Callable, Collection
from functools import partial

from keeper.chain.concurrent import gather
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK, NEVER, Clock, Instant
from keeper.network.epoch.ceremony import GeneratedKey, ask_record, open_record, supersedes
from keeper.settings.keys import Keys
from p2p.frost.keys import KeyShare
from p2p.frost.transcript import Recovery
from p2p.port import Network
from p2p.types import Committee

FIRST_POLL_S, POLL_S = 0.5, 3.0
"""The intervals for looking at the links, until the share is compared and afterwards."""
ASK_AGAIN_S = 9.0
"""The pause before a member is asked again. A record of 31 members has about 100 kB."""
INVALID_FOR_S = 60.0
"""How long an invalid signature share counts. A member is asked for one in every few views."""


class ShareCheck:
    """Compares one member's share with those of its committee.

    Args:
        committee: the members.
        keys: this member's keys.
        network: connects the members.
        share: this member's share.
        record: the record that the share comes from, if this member has it.
        clock: times the requests and the invalid shares.
    """

    def __init__(
        self,
        committee: Committee,
        keys: Keys,
        network: Network,
        share: KeyShare,
        record: Recovery | None,
        clock: Clock = CLOCK,
    ) -> None:
        self.committee, self._keys, self._network, self._clock = committee, keys, network, clock
        self._share, self._record = share, record
        self._same: set[int] = set()
        """The linked members that have the same record."""
        self._earlier: set[int] = set()
        self._asked_at: dict[int, Instant] = {}
        self._invalid_at: dict[int, Instant] = {}
        self.is_compared = committee.size == 1
        """Whether a member has shown its record since the start."""

    def on_invalid_share(self, seat: int) -> None:
        """Record that a member's signature share does not fit this member's group key."""
        self._invalid_at[seat] = self._clock.now()
        self._same.discard(seat)

    def unable_to_sign(self) -> dict[int, str]:
        """Return a clause with the cause for each other member that cannot help to seal."""
        causes = dict.fromkeys(self._invalid(), "its signature shares are invalid")
        causes = {} if self.is_outvoted else causes
        causes |= dict.fromkeys(self._earlier, "its key share is from before a resharing")
        members = self.committee.members
        return {
            seat: f"member {seat} (0x{members[seat].address.hex()}) cannot sign: {cause}"
            for seat, cause in sorted(causes.items())
        }

    @property
    def is_outvoted(self) -> bool:
        """Whether so many shares are invalid that this member's own share is in doubt."""
        return len(self._invalid() - self._earlier) > max(1, self.committee.faults)

    def _invalid(self) -> set[int]:
        ages = self._invalid_at.items()
        return {seat for seat, at in ages if self._clock.age_s(at) < INVALID_FOR_S}

    async def run(self, on_later: Callable[[GeneratedKey], None]) -> None:
        """Compare until a member supplies a later ceremony's record, and pass on its share."""
        while True:
            peers = (row.peer for row in self._network.peers() if row.connected)
            linked = {at for at in map(self.committee.index_of_peer, peers) if at is not None}
            if later := await self._compare(linked):
                on_later(later)
                return
            await aligned_sleep(POLL_S if self.is_compared else FIRST_POLL_S)

    async def _compare(self, linked: Collection[int]) -> GeneratedKey | None:
        self._same.intersection_update(linked)
        pause_s = ASK_AGAIN_S if self.is_compared else 2 * FIRST_POLL_S
        due = [
            seat
            for seat in sorted(set(linked) - self._same)
            if self._clock.age_s(self._asked_at.get(seat, NEVER)) >= pause_s
        ]
        self._asked_at |= dict.fromkeys(due, self._clock.now())
        peers = [self.committee.members[seat].peer_id for seat in due]
        asked = [partial(ask_record, peer, self.committee.epoch, self._network) for peer in peers]
        for seat, record in zip(due, await gather(asked) if due else (), strict=True):
            if record is not None and (later := self._judge(seat, record)):
                return later
        self.is_compared |= bool(self._same or self._earlier or (due and self._record is None))
        return None

    def _judge(self, seat: int, record: Recovery) -> GeneratedKey | None:
        """Note which ceremony a member's record is of, and return the share of a later one."""
        own, opened = self._share, (self._share, record)
        if record != self._record:
            found = open_record(record, self.committee, self._keys)
            if found is None or found[0].group.verifying_key != own.group.verifying_key:
                return None
            opened = found
        if opened[0].group == own.group:
            self._same.add(seat)
            if seat in self._earlier:  # it has repaired its share
                self._earlier.remove(seat)
                self._invalid_at.pop(seat, None)
        elif supersedes(opened, own, self._record):
            return opened
        else:
            self._earlier.add(seat)
        return None
