"""A keeper's local liveness state: timeouts, rate limits and double-signing protection.

ReplyRateLimit  limits each member's requests, since replies are 100 times larger
Presence        skips a leader that was silent while a quorum was active
OwnVoteCheck    a starting keeper asks the others for own votes that its log lacks
ViewTimeout     estimates the message delay bound from recent views
SyncRotation    chooses the member that a lagging keeper syncs from next

The committee has n members, of which at most f are Byzantine. D is the bound on message delay.
`Need` requests one view, and `Sync` a run of final blocks.
"""

from p2p.types import Committee

MAX_REQUESTS = 16
"""Requests allowed per member in a window of 2D. An honest one sends two `Need` and one `Sync`."""
HISTORY_COST = 8
"""Cost of a `Sync` in requests. Its reply can be as large as the replies to this many `Need`."""


class Presence:
    """Tracks the time of each member's last message, to detect silent leaders."""

    def __init__(self, committee: Committee, me: int, skip_s: float) -> None:
        self._committee, self._me, self._skip_s = committee, me, skip_s
        self._last_message_at: dict[int, float] = {}
        self._started = 0.0

    def start(self, now: float) -> None:
        """Start the clock. No member counts as silent until `skip_s` has passed."""
        self._started = now

    def on_message(self, member: int, now: float) -> None:
        """Record a message from a member."""
        self._last_message_at[member] = now

    def is_silent(self, member: int, now: float) -> bool:
        """Return whether a member was silent while a quorum, this keeper included, was not."""
        if (
            member == self._me
            or now - self._last_message_at.get(member, self._started) <= self._skip_s
        ):
            return False
        active = sum(
            1
            for other, at in self._last_message_at.items()
            if other != self._me and now - at <= self._skip_s
        )
        return active + 1 >= self._committee.quorum


class ReplyRateLimit:
    """A token bucket of requests per member. It starts full and refills in `window_s`."""

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s
        self._buckets: dict[int, tuple[float, float]] = {}

    def try_acquire(self, member: int, cost: int, now: float) -> bool:
        """Return whether a request may be answered, and take its cost if so."""
        tokens, at = self._buckets.get(member, (float(MAX_REQUESTS), now))
        tokens = min(MAX_REQUESTS, tokens + max(0.0, now - at) * MAX_REQUESTS / self._window_s)
        if tokens < cost:
            self._buckets[member] = (tokens, now)
            return False
        self._buckets[member] = (tokens - cost, now)
        return True


class ViewTimeout:
    """The adaptive message delay bound D, estimated from the duration of views.

    A failed view multiplies D by 1.5, up to `max_steps` times. D shrinks only after a view takes
    less than half the time that the smaller D would allow. A consistently slow network or a busy
    machine therefore keeps the timeout that worked.

    The first `NETWORK_STEPS` (a factor of 25) cover any message delay, and a fast view undoes one
    of them. Further steps give the members time to compute a block. A fast view undoes all of those
    at once, because a faulty leader would otherwise cost minutes.
    """

    GROWTH, NETWORK_STEPS = 1.5, 8

    def __init__(self, min_s: float, max_steps: int) -> None:
        self._min_s, self._max_steps, self._step = min_s, max_steps, 0

    @property
    def bound_s(self) -> float:
        """Return D in seconds, for the deadline of a view."""
        return self._min_s * self.GROWTH**self._step

    @property
    def network_bound_s(self) -> float:
        """Return D without the time for computing, for timers that repeat or request a message."""
        return self._min_s * self.GROWTH ** min(self._step, self.NETWORK_STEPS)

    def failed(self) -> None:
        """Note that a view did not end in time."""
        self._step = min(self._step + 1, self._max_steps)

    def succeeded(self, bounds: int, took_s: float) -> None:
        """Record the duration of a view whose timeout was `bounds` × D."""
        while self._step and took_s < bounds * self.bound_s / self.GROWTH / 2:
            self._step -= 1
            if self._step <= self.NETWORK_STEPS:
                break


class SyncRotation:
    """Rotates `Sync` requests: a member is asked at most once in `turns` turns.

    With f + 2 turns, at least two go to honest members.
    """

    def __init__(self, turns: int) -> None:
        self._turns = turns
        self._asked_at: dict[int, float] = {}
        self.next_at = 0.0

    def try_request(self, member: int, now: float, turn_s: float) -> bool:
        """Return whether a member may be asked now, and note that it was."""
        asked_at = self._asked_at.get(member)
        if now < self.next_at or (asked_at is not None and now - asked_at < self._turns * turn_s):
            return False
        self._asked_at[member], self.next_at = now, now + turn_s
        return True

    def allow(self, member: int) -> None:
        """Let a member be asked again at once."""
        self._asked_at.pop(member, None)

    def shift(self, seconds: float) -> None:
        """Shift all turns by `seconds` after a clock jump."""
        self.next_at += seconds
        self._asked_at = {member: at + seconds for member, at in self._asked_at.items()}


class OwnVoteCheck:
    """Tracks the members that a starting keeper has asked for its votes, in case its log is stale.

    With an empty log, the wait ends as soon as a quorum, including this keeper, has no final block.
    The epoch is then new, so there are no earlier votes.
    """

    def __init__(self, log_is_empty: bool) -> None:
        self._log_is_empty = log_is_empty
        self._members: set[int] = set()
        self._without_final_block: set[int] = set()

    @property
    def asked(self) -> int:
        """Return how many members were asked."""
        return len(self._members)

    def should_ask(self, member: int) -> bool:
        """Return whether to ask this member now. Each member is asked once."""
        is_new = member not in self._members
        self._members.add(member)
        return is_new

    def is_over(self, member: int, quorum: int) -> bool:
        """Record that a member has no final block, and return whether the wait is over."""
        self._without_final_block.add(member)
        return self._log_is_empty and len(self._without_final_block) + 1 >= quorum
