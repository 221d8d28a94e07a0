"""Who is alive, how slow things are, whether our former self may be alive: local judgements.

Courtesy      what one member may ask us in a while; answers are 100 times larger than questions
Presence      a leader that was silent while a quorum spoke is not waited for
Doppelganger  a keeper without its log signs nothing until a view is final that lies more than n
              views above everything a quorum had reached: no vote it forgot can matter any more
Recollection  a keeper that starts asks the others for votes of its own that its log does not know
Patience      how long a message takes, as far as recent views tell
HistoryTurns  whom a late keeper asks next
"""

from p2p.types import Committee

QUESTIONS = 16
"""Questions a member may ask in a window of 2D; an honest one asks two, and one history."""
HISTORY_COST = 8
"""A history answer fills a frame; so many single views cost about as much."""


class Presence:
    """When each member was last heard."""

    def __init__(self, committee: Committee, me: int, skip_s: float) -> None:
        self._committee, self._me, self._skip_s = committee, me, skip_s
        self._heard: dict[int, float] = {}
        self._started = 0.0

    def start(self, now: float) -> None:
        """Begin: nobody counts as silent before `skip_s` has passed."""
        self._started = now

    def heard(self, member: int, now: float) -> None:
        """Note that a member spoke."""
        self._heard[member] = now

    def is_silent(self, member: int, now: float) -> bool:
        """Return whether a member was silent while a quorum, this keeper included, was not."""
        if member == self._me or now - self._heard.get(member, self._started) <= self._skip_s:
            return False
        speaking = sum(
            1 for other, at in self._heard.items() if other != self._me and now - at <= self._skip_s
        )
        return speaking + 1 >= self._committee.quorum


class ReplyRateLimit:
    """A bucket of questions per member: full at first, full again after `window_s`."""

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s
        self._buckets: dict[int, tuple[float, float]] = {}

    def grants(self, member: int, cost: int, now: float) -> bool:
        """Return whether a question may be answered, and take its cost if so."""
        held, at = self._buckets.get(member, (float(QUESTIONS), now))
        held = min(QUESTIONS, held + max(0.0, now - at) * QUESTIONS / self._window_s)
        if held < cost:
            self._buckets[member] = (held, now)
            return False
        self._buckets[member] = (held - cost, now)
        return True


class ViewTimeout:
    """How long a message takes here and now: D, learned from how long views take.

    A view that fails makes D half as long again, up to `STEPS` times (25 ×). It stays so until a
    view needed less than half of what a smaller D would have given it: a network that is steadily
    slow, or a busy machine, keeps the patience that worked.
    """

    GROWTH, STEPS = 1.5, 8

    def __init__(self, least_s: float) -> None:
        self._least_s, self._step = least_s, 0

    @property
    def bound_s(self) -> float:
        """Return D in seconds."""
        return self._least_s * self.GROWTH**self._step

    def failed(self) -> None:
        """Note that a view did not end in time."""
        self._step = min(self._step + 1, self.STEPS)

    def worked(self, bounds: int, took_s: float) -> None:
        """Note how long a view took that was given `bounds` times D."""
        if self._step and took_s < bounds * self.bound_s / self.GROWTH / 2:
            self._step -= 1


class HistoryTurns:
    """Whom a late keeper may ask for history: one at a time; f liars leave two of f + 2 turns."""

    def __init__(self, members: int) -> None:
        self._members = members
        self._asked_at: dict[int, float] = {}
        self.next_at = 0.0

    def take(self, member: int, now: float, turn_s: float) -> bool:
        """Return whether a member may be asked now, and note that it was."""
        asked = self._asked_at.get(member)
        if now < self.next_at or (asked is not None and now - asked < self._members * turn_s):
            return False
        self._asked_at[member], self.next_at = now, now + turn_s
        return True

    def allow(self, member: int) -> None:
        """Let a member be asked again at once."""
        self._asked_at.pop(member, None)

    def shift(self, seconds: float) -> None:
        """Keep every turn as far away as it was when the clock moves by `seconds`."""
        self.next_at += seconds
        self._asked_at = {member: at + seconds for member, at in self._asked_at.items()}


class Recollection:
    """Whom a keeper that starts has asked for votes of its own: its log may be a copy, old or new.

    With an empty log the wait is over as soon as a quorum, this keeper included, has nothing final:
    the epoch begins, and nobody has voted before.
    """

    def __init__(self, is_empty: bool) -> None:
        self._is_empty = is_empty
        self._members: set[int] = set()
        self._beginning: set[int] = set()

    @property
    def asked(self) -> int:
        """Return how many members were asked."""
        return len(self._members)

    def asks(self, member: int) -> bool:
        """Return whether a member that was heard is to be asked now: once each."""
        is_new = member not in self._members
        self._members.add(member)
        return is_new

    def is_over(self, member: int, quorum: int) -> bool:
        """Note that nothing is final at a member; return whether this keeper need not wait."""
        self._beginning.add(member)
        return self._is_empty and len(self._beginning) + 1 >= quorum


class Doppelganger:
    """The wait of a keeper whose log is new in an epoch that may not be.

    A claim counts once certificates prove that the claimed view was reached, so liars cannot
    prolong the wait.
    """

    def __init__(self, committee: Committee) -> None:
        self._committee = committee
        self._claims: dict[int, int] = {}
        self.bound: int | None = None
        """The wait ends when a view above this one is final; None: too few claims yet."""

    def claim(self, member: int, view: int) -> None:
        """Note the view a member says it is in; the first word counts."""
        self._claims.setdefault(member, view)

    def is_over(self, top: int, final_view: int) -> bool:
        """Return whether this keeper may sign again, given the highest certified view."""
        if self.bound is None:
            proven = [view for view in self._claims.values() if view <= top + 1]
            if not proven or len(proven) + 1 < self._committee.quorum:
                return False
            self.bound = max(top, *proven) + self._committee.size
        return final_view > self.bound
