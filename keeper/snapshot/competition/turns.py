"""Time an award's turns, and count the awards that a keeper holds against its `open_awards`.

Only a final block shows whether a winner has executed, so a keeper could win one award after
another and execute none. An award is *backed* if its ranks include enough members that one of them
is honest, and executes it in the winner's place.

    every award          counts during its winner's turn
    an unbacked award    also counts until it is final, against further unbacked ones on its chain

In a fall, the members' bids cover only some tasks in each round. The other tasks wait for them,
because an outsider could otherwise take those unbacked. A keeper also wins no more on a chain than
it can send in its turn.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from keeper.common.units import ChainId
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.checks import MAX_RANKS
from keeper.snapshot import block_rate, clock
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.decisions import Context

MAX_UNBACKED = 512
"""Unbacked awards on one chain, so that many small bonds cannot hold all of its positions.

Flood: each bond can hold `open_awards` of them. At the bound, only awards with backers are made.
"""
BUSY_AWARDS = 16
"""With this many backed awards in their turn, the members are working off a backlog. It is half of
one round's bids, so outsiders still step in when the members make little progress."""
SENDS_PER_BLOCK = 16
"""The unmined transactions that one sending account may have."""
MAX_PRICE_AGE_S = 89
"""The life of an award that names its price. Its ranks can wait to see where the market moves, and
even on a crash day that option is then worth less than the least bonus."""


def award_times(context: Context, chain: ChainId, ranks: int) -> tuple[int, int, int, int, int]:
    """Return an `OpenAward`'s start, exclusive, step, open_at and last."""
    rules, now = context.parameters.competition, clock.now_on(context, chain)
    turn = clock.min_turn(context, chain)
    exclusive, step = max(rules.exclusive_blocks, turn), max(rules.step_blocks, turn)
    start, later_ranks = now + rules.start_blocks, max(0, ranks - 1)
    last = start + exclusive + later_ranks * step + max(rules.lapse_blocks, 10 * turn)
    if context.network.contracts_on(chain).award_names_price:
        # Only the winner is liable, so its turn stays whole, and the others share at least as long.
        last = min(last, max(now + MAX_PRICE_AGE_S, start + 2 * exclusive))
        step = min(step, (last - start - exclusive) // (later_ranks + 1))
    return start, exclusive, step, start + exclusive + later_ranks * step, last


def sends_in_turn(turn_s: int, block_ms: int) -> int:
    """Return the awards that a keeper can execute in its turn, although it misses one block."""
    return SENDS_PER_BLOCK * (max(clock.TURN_BLOCKS, 1_000 * turn_s // max(1, block_ms)) - 1)


def backers_needed(faults: int) -> int:
    """Return how many members back an award: f + 1, but at most the ranks after the winner's."""
    return min(faults + 1, MAX_RANKS - 1)


def backed_ranks(
    context: Context, ranks: Sequence[bytes], backers: Sequence[bytes]
) -> tuple[bytes, ...]:
    """Return the ranks with enough members, which displace the last outsiders.

    `ranks` are the best bidders and `backers` the members that bid, each with the best first.
    """
    missing = backers_needed(context.faults) - sum(keeper in backers for keeper in ranks)
    after = [*ranks, *[member for member in backers if member not in ranks][: max(0, missing)]]
    while len(after) > context.parameters.competition.ranks:
        after.remove(next(keeper for keeper in reversed(after) if keeper not in backers))
    return tuple(after)


class HeldAwards:
    """The awards that count against each keeper, as one view adds more."""

    def __init__(self, context: Context, awards: Iterable[OpenAward]) -> None:
        self._limit = context.parameters.competition.open_awards
        self._now = {chain: clock.now_on(context, chain) for chain in context.cut}
        self._held, self._unbacked = Counter[bytes](), Counter[tuple[ChainId, bytes]]()
        self._unbacked_on, self._backed = Counter[ChainId](), 0
        self._in_turn = Counter[tuple[ChainId, bytes]]()
        self._at_sending_limit: set[tuple[ChainId, bytes]] = set()
        self._context = context
        self.add(awards)

    def add(self, awards: Iterable[OpenAward]) -> None:
        """Count awards against their winners."""
        for award in awards:
            chain = award.task.target.chain
            if self._now.get(chain, 0) < award.turn_end:
                self._held[award.ranks[0]] += 1
                self._add_to_turn(award)
            if not award.is_backed:
                self._unbacked[chain, award.ranks[0]] += 1
                self._unbacked_on[chain] += 1

    def _add_to_turn(self, award: OpenAward) -> None:
        context, place = self._context, (award.task.target.chain, award.ranks[0])
        self._backed += award.is_backed
        self._in_turn[place] += 1
        block_ms = 1_000  # on the clock of contracts that count blocks
        if context.network.contracts.counts_seconds:
            block_ms = block_rate.block_ms(context.block_rates, context.cut[place[0]])
        if self._in_turn[place] >= sends_in_turn(award.exclusive, block_ms):
            self._at_sending_limit.add(place)

    @property
    def members_are_busy(self) -> bool:
        """Whether tasks without backers wait, because the members have yet to reach them."""
        return self._backed >= min(BUSY_AWARDS, self._limit)

    def is_at_limit(self, keeper: bytes) -> bool:
        """Return whether a keeper must wait for a turn to end, on one chain or on all."""
        is_sending = any(sender == keeper for _, sender in self._at_sending_limit)
        return is_sending or self._held[keeper] >= self._limit

    def may_win(self, keeper: bytes, chain: ChainId, *, is_backed: bool) -> bool:
        """Return whether a keeper may win another award on a chain."""
        if self._held[keeper] >= self._limit or (chain, keeper) in self._at_sending_limit:
            return False
        return is_backed or (
            self._unbacked[chain, keeper] < self._limit and self._unbacked_on[chain] < MAX_UNBACKED
        )


def keepers_at_limit(awards: Collection[OpenAward], parameters: Parameters, now: int) -> set[bytes]:
    """Return the keepers that `open_awards` keeps from winning, at a time on the awards' clock."""
    held = Counter(award.ranks[0] for award in awards if now < award.turn_end)
    unbacked = Counter(
        (award.task.target.chain, award.ranks[0]) for award in awards if not award.is_backed
    )
    counts = (*held.items(), *((keeper, count) for (_, keeper), count in unbacked.items()))
    return {keeper for keeper, count in counts if count >= parameters.competition.open_awards}


def chains_at_sending_limit(
    awards: Iterable[OpenAward], block_ms: Mapping[ChainId, int], now_s: int
) -> set[ChainId]:
    """Return the chains on which a keeper has won all that it can send in its turn."""
    held, chains = Counter[tuple[ChainId, bytes]](), set()
    for award in awards:
        if now_s < award.turn_end:
            chain = award.task.target.chain
            held[chain, award.ranks[0]] += 1
            if held[chain, award.ranks[0]] >= sends_in_turn(award.exclusive, block_ms[chain]):
                chains.add(chain)
    return chains
