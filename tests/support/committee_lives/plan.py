"""Choose the events of a committee's life from a seed."""

import random
from dataclasses import dataclass
from enum import StrEnum


class Event(StrEnum):
    """Each has a method of this name in `Life`."""

    JOIN = "join"
    REPLACE = "replace"
    LEAVE = "leave"
    RESHARE = "reshare"
    RESTORE_ONE = "restore_one"
    RESTORE_ALL = "restore_all"
    KILL_BEFORE_SEAL = "kill_before_seal"
    EMPTY_ACCOUNTS = "empty_accounts"


class Mishap(StrEnum):
    """What happens during the first committee change."""

    KILL_IN_CEREMONY = "kill in the ceremony"
    KILL_IN_HANDOVER = "kill in the handover"
    ONE_RESTORES = "one restores an earlier home"
    NEWCOMER_LEAVES = "the newcomer leaves after its selection"
    ALL_RESTORE = "all restore backups from before the ceremony, and have no later ones"
    ALL_RESTORE_LATE = "all restore backups from before the ceremony, and an outsider activates"


_MAIN = (
    *((Event.REPLACE, mishap) for mishap in (Mishap.ALL_RESTORE_LATE, Mishap.KILL_IN_HANDOVER)),
    (Event.RESHARE, None),
    (Event.JOIN, Mishap.KILL_IN_CEREMONY),
    (Event.RESTORE_ALL, None),
    (Event.REPLACE, Mishap.ALL_RESTORE),
    (Event.KILL_BEFORE_SEAL, None),
    (Event.JOIN, Mishap.NEWCOMER_LEAVES),
    (Event.REPLACE, Mishap.ONE_RESTORES),
    (Event.LEAVE, None),
)
"""Consecutive seeds take these in turn, so that ten lives have all of them."""
_SHORT = Event.RESHARE, Event.RESTORE_ONE, Event.KILL_BEFORE_SEAL, Event.EMPTY_ACCOUNTS


@dataclass(frozen=True, slots=True)
class Plan:
    """One life.

    Args:
        seed: also seeds the later choices, such as who is killed.
        events: in their order.
        mishap: that of the first committee change, if there is one.
        crash_in: the index of the event in which the price falls.
        has_follower: whether a keeper without a seat runs from the start.
        upgrades: whether the members begin with the previous release.
    """

    seed: int
    events: tuple[Event, ...]
    mishap: Mishap | None
    crash_in: int
    has_follower: bool
    upgrades: bool

    @property
    def restores_oldest(self) -> bool:
        """Whether all keepers return to their first backups, which lack the traders' credits."""
        return self.seed // len(_MAIN) % 2 == 1

    @property
    def is_harder(self) -> bool:
        """Whether a forgotten key is activated on the hub only, or else its newcomer stays away."""
        return self.seed // len(_MAIN) % 2 == 1

    @classmethod
    def of(cls, seed: int) -> Plan:
        chance = random.Random(f"plan {seed}")
        main, mishap = _MAIN[seed % len(_MAIN)]
        is_short = main in _SHORT
        others = chance.sample([event for event in _SHORT if event != main], 1 + is_short)
        chance.shuffle(events := [main, *others])
        has_follower = (is_short or main is Event.RESTORE_ALL) and chance.random() < 0.5
        crash_in = chance.randrange(len(events))
        return cls(seed, tuple(events), mishap, crash_in, has_follower, chance.random() < 0.3)
