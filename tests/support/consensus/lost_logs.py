"""Seeded incidents in which members lose their vote logs, beside one Byzantine member.

A backup of any age holds no votes, so a restore and a lost disk both leave an empty log. The
checker hears every signed message, also those that only the Byzantine member received.
"""

import random
from dataclasses import dataclass
from functools import partial

from p2p.consensus.effects import Timing
from p2p.types import Kind, Message, Proposal, Vote
from tests.simulation.byzantine.equivocator import Equivocator
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults, UncheckedCore
from tests.support.consensus.memory_log import MemoryLog

NODE_TIMING = Timing(genesis=0.0, tick_s=1.0, bound_s=0.15, skip_s=3.5, heartbeat_s=1.5, beat_s=1.5)
PATIENCE_S = 45.0
"""How long operators watch a halted network before they act, and then between their steps."""


def lose_log(keeper: Keeper) -> None:
    """Restart a member without its votes, blocks and states."""
    keeper.crash()
    keeper.log = MemoryLog()
    keeper.application.kept.clear()
    keeper.restart()


def give_command(keeper: Keeper) -> None:
    """Do what `keeper network committee resume` makes a running member do."""
    keeper.perform(keeper.core.resume(keeper.cluster.now))


class Hider(Keeper):
    """Votes honestly until `hide`. It then denies every vote and block that it has received."""

    kind = UncheckedCore

    def hide(self) -> None:
        self.log = Keeper(self.cluster, self.index).log
        self.restart()


class Deserter(Hider):
    """Sends nothing after `hide`."""

    def hide(self) -> None:
        self.crash()


class Staller(Hider):
    """After `hide`, it helps to end views, but votes for no block."""

    is_hiding = False

    def hide(self) -> None:
        self.is_hiding = True

    def send(self, to: int | None, message: Message) -> None:
        is_for_block = isinstance(message, Proposal) or (
            isinstance(message, Vote) and message.kind is not Kind.NULLIFY
        )
        if not (self.is_hiding and is_for_block):
            super().send(to, message)


class SplitCluster(Cluster):
    """A committee from which some members can be cut off."""

    cut_off: frozenset[int] = frozenset()

    def carry(self, source: int, member: int, message: Message) -> None:
        if (source in self.cut_off) == (member in self.cut_off):
            super().carry(source, member, message)

    def cut(self, *members: int) -> None:
        self.cut_off = frozenset(members)

    def recovers(self, within_s: float) -> bool:
        """Run until all running honest members vote and have a new final block, or until a halt."""
        members = [member for member in self.honest if member.up]
        since, until = self.timing.tick_at(self.now), self.now + within_s

        def is_live() -> bool:
            cores = [member.core for member in members]
            return all(core.may_vote and core.chain.final_tick > since for core in cores)

        while not is_live() and self.now < until:
            self.run(self.now + 2 * self.timing.tick_s)
            newest = min(member.core.chain.final_tick for member in members)
            until = max(until, self.timing.start_of(min(newest, since + 300)) + within_s)
        return is_live()

    def abandoned_blocks(self) -> int:
        """Count the blocks that were final on an honest member, and that a later block omits."""
        blocks = {block.digest: block for member in self.honest for block in member.finals.values()}
        views = {self.committee.config: 0} | {key: block.view for key, block in blocks.items()}
        spans = [(views.get(block.parent, block.view), block.view) for block in blocks.values()]
        omitted = sum(any(low < view < high for low, high in spans) for view in views.values())
        return omitted + len(views) - len(set(views.values())) + len(self.violations)


@dataclass(frozen=True, slots=True)
class Outcome:
    """How one incident ended."""

    has_conflict: bool
    is_halted: bool
    needed_command: bool
    abandoned_blocks: int


def incident(seed: int) -> Outcome:
    """Run one incident: one or two rounds of losses, each in a partition half of the time."""
    chance = random.Random(seed)
    size = chance.choice((4, 4, 4, 4, 5, 5, 7))
    liar, _survivor, *losers = chance.sample(range(size), size)
    cluster = SplitCluster(
        size,
        seed,
        byzantine_members={liar: chance.choice((Hider, Hider, Deserter, Staller, Equivocator))},
        faults=NetworkFaults(calm_at=12.0, loss=chance.choice((0.0, 0.1)), jitter_s=0.02),
        timing=NODE_TIMING,
    )
    cluster.run(3.0)
    is_live = needed_command = False
    for rounds_left in reversed(range(chance.choice((1, 1, 2)))):
        if chance.random() < 0.5:
            cluster.cut(*chance.sample(range(size), chance.randint(1, size // 2)))
        # Most losses fall into the first part of a tick, while votes are in flight.
        lost_at = int(cluster.now) + chance.randint(1, 8) + chance.uniform(0, 0.4)
        for index in chance.sample(losers, chance.randint(1, min(3, len(losers)))):
            delay_s = chance.choice((0.0, 0.05, 2.0))
            cluster.at(lost_at + delay_s, partial(lose_log, cluster.keepers[index]))
        if isinstance(hider := cluster.keepers[liar], Hider):
            cluster.at(lost_at, hider.hide)
        cluster.run(lost_at + chance.uniform(2.0, 6.0))
        cluster.cut()
        is_live = cluster.recovers(PATIENCE_S)
        # As the alert advises: first on the members without a log, and then on all.
        for on_all in (False, True, True):
            if is_live:
                break
            needed_command = True
            for member in cluster.honest:
                if on_all or member.core.has_lost_log:
                    give_command(member)
            if rounds_left and chance.random() < 0.5:  # the next loss interrupts the recovery
                break
            is_live = cluster.recovers(PATIENCE_S)
    has_conflict = bool(cluster.auditor.guilty - {liar})
    return Outcome(has_conflict, not is_live, needed_command, cluster.abandoned_blocks())
