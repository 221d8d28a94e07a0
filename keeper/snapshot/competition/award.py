"""Award liquidation tasks to keepers by auction, inside the agreed payload.

An award gives the highest bidders exclusive time windows, in rank order, to execute a task; rank 0
is the winner. At most f committee members are Byzantine.

    view v     unhealthy in the snapshot ─▶ task, round v opened         bidders commit
    view v+1   commitments with f + 1 reports ─▶ frozen                  bidders reveal
    view v+2   reveals with f + 1 reports, bodies attached ─▶ Award      winner executes

open_awards.py follows an award from then on, and turns.py limits how many a keeper holds.

A bid vector, all bids of one keeper in a round, may include accounts that are only near liquidation
(standing bids). If one becomes liquidatable before the reveal, it is awarded without a round of its
own. Windows use the target chain's clock. Cross-chain orders (orders.py) and the duties for standby
orders (duties.py) are auctioned in the same rounds. See docs/explanation/auctions.md.

An award's `price` is the µUSD that the winner pays, and a task's `reserve` is the minimum price.
rounds.py says when the first two steps take longer.
`context.tables` holds each chain's indexed contract events at the cut.
"""

from collections import Counter
from dataclasses import dataclass, replace

from keeper.common.formulas.second_price import EligibleBid, settle
from keeper.common.units import PPM
from keeper.contracts.records.positions import system_accounts
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.competition import CompetitionParameters
from keeper.snapshot.bounds import Queues
from keeper.snapshot.competition import orders
from keeper.snapshot.competition.bond import FreeBonds, free_bonds_of
from keeper.snapshot.competition.decisions import award_decision
from keeper.snapshot.competition.duties import DutyStep
from keeper.snapshot.competition.handover import carried_over
from keeper.snapshot.competition.open_awards import MAX_VOIDS_PER_VIEW, OpenAwards, max_bonus_ppm
from keeper.snapshot.competition.penalties import Penalties
from keeper.snapshot.competition.rounds import (
    MAX_REVEALING,
    RevealedBids,
    RoundStep,
    has_honest_member,
    required_reveals,
)
from keeper.snapshot.competition.state import (
    AWARD_STATE,
    MAX_MERGED_CHARGES,
    AwardState,
    OpenAward,
    decode,
)
from keeper.snapshot.competition.tasks.deleveraging import (
    broken_hedges,
    needs_members,
    without_failed_closes,
)
from keeper.snapshot.competition.tasks.task import LiquidationTask, bond_lock, covered_price
from keeper.snapshot.competition.tasks.task_size import TaskSizer
from keeper.snapshot.competition.turns import HeldAwards, award_times, backed_ranks, backers_needed
from keeper.snapshot.decisions import Context, Decision, DecisionRule
from keeper.snapshot.older_venues.outvoted import first_prices

MAX_AWARDS_PER_VIEW = 48
"""With voids and penalties, these are 96 decisions a view, so all rules fit in one proposal.

Flood: small unhealthy accounts add tasks. A task without a place stays open for the next round.
"""
MIN_STANDING_PPM = 250_000
"""A member's standing bid below this share of the real bonus was meant for a far smaller task."""
PAYABLE_PPM = 800_000
"""Cap on the price as a share of the largest bonus, for generation 1 contracts, which revert if the
bonus cannot pay it. An award then survives a price fall of a fifth.
"""


def auction_parameters(parameters: Parameters) -> CompetitionParameters:
    """Return the parameters by which bids are ranked. A keeper yields only to an equal bid."""
    return replace(parameters.competition, rival_ppm=0)


@dataclass(frozen=True, slots=True)
class AwardRule(DecisionRule):
    """Runs the competition; its state is an `AwardState`."""

    name: str = AWARD_STATE

    def initial(self) -> bytes:
        """Return the state before the first view."""
        return AwardState().encode()

    def required_bodies(self, context: Context, state: bytes) -> frozenset[bytes]:
        """Return the reveals of frozen commitments that f + 1 observers hold, oldest first."""
        return required_reveals(context, carried_over(context, decode(state)))

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the next state and the awards, penalties and attestations of this view."""
        after, decisions = CompetitionStep(context, decode(state)).run()
        return after.encode(), tuple(sorted(decisions, key=lambda decision: decision.order))

    def after_failure(self, context: Context, state: bytes) -> bytes:
        """Return the state with no winner liable: this view's executions were not recorded."""
        before = decode(state)
        awards = tuple(replace(award, liable=False) for award in before.awards)
        after = orders.after_failure(context, before.orders)
        return replace(before, awards=awards, orders=after).encode()


class CompetitionStep:
    """One view of the competition.

    Invariants: the turns of a position's awards never overlap; no lock beyond a bond; a keeper is
    charged at most once for a task or a round.
    """

    def __init__(self, context: Context, before: AwardState) -> None:
        # In the first view of an epoch, `carried_over` ends the rounds of the previous committee.
        self.context, self.before = context, carried_over(context, before)
        before = self.before
        self.rules = auction_parameters(context.parameters)
        self.decisions: list[Decision] = []
        self.penalties = Penalties(context, before)
        self.sizer = TaskSizer(context, before)
        self.recent = list(before.recent)  # the last winners, to limit one keeper's share

    def run(self) -> tuple[AwardState, list[Decision]]:
        """Return the state after this view and its decisions."""
        penalties = self.penalties
        open_awards = OpenAwards(self.context, penalties, self.sizer.judged.book)
        awards = open_awards.follow(self.before.awards)
        self.decisions += open_awards.voids
        order_step = orders.OrderStep(
            self.context, self.before.orders, penalties.charge_turn, penalties.charge_default
        )
        order_step.update_awards()
        self.decisions += order_step.payer.transfers
        duty_step = DutyStep(self.context, self.before.standby, penalties.charge_default)
        duty_step.judge()
        rounds = RoundStep(self.context, self.before, penalties.charge_turn)
        revealing, bids = rounds.reveal()
        locks = Counter(order_step.state.locks()) + duty_step.locks()
        free_bonds = free_bonds_of(self.context, awards, penalties.due, locks)
        late = rounds.freeze(free_bonds, revealing)
        held = HeldAwards(self.context, awards)
        hedges = without_failed_closes(self.context, self.before, awards)
        tasks = self.sizer.tasks(awards, hedges, free_bonds, held)
        tasks, won = self._award(tasks, bids, free_bonds, held)
        awards += won
        cooling_down = penalties.cooling_down()
        if len(penalties.due) >= MAX_MERGED_CHARGES:
            free_bonds = FreeBonds({}, free_bonds.largest)
        order_step.auction(bids, free_bonds, cooling_down)
        duty_step.auction(bids, free_bonds, cooling_down)
        issued = penalties.issue()
        self.decisions += issued
        open_tasks = bool(tasks or order_step.state.tasks or duty_step.state.tasks)
        needed = len(revealing) < MAX_REVEALING and (open_tasks or self._any_near_liquidation())
        state = AwardState(
            collecting=self.context.view if needed else 0,
            late=late,
            revealing=tuple(revealing),
            tasks=tuple(tasks),
            awards=tuple(awards),
            recent=tuple(self.recent[-self.rules.recent_awards :]),
            missed=tuple(record for _, record in sorted(penalties.missed.items())),
            charges=tuple(penalties.due),
            in_flight=tuple(penalties.in_flight),
            nonce=self.before.nonce + len(issued),
            epoch=self.context.epoch,
            excused=penalties.excused,
            orders=order_step.state,
            standby=duty_step.state,
            rates=self.sizer.awarded_rates(awards),
            stale_views=self.sizer.stale_views(),
            hedges=broken_hedges(self.context, hedges, won, awards),
            last_rounds=self.sizer.last_rounds,
        )
        return state, self.decisions

    def _award(
        self,
        tasks: list[LiquidationTask],
        bids: RevealedBids,
        free_bonds: FreeBonds,
        held: HeldAwards,
    ) -> tuple[list[LiquidationTask], list[OpenAward]]:
        """Return tasks that stay open, and the awards of this view."""
        # Attestations beyond the voids' places count against this rule's share of a view.
        most = MAX_AWARDS_PER_VIEW - max(0, len(self.decisions) - MAX_VOIDS_PER_VIEW)
        queues = Queues(self.context, "Award", most)
        won: list[OpenAward] = []

        def auction(open_tasks: list[LiquidationTask], *, must_back: bool) -> list[LiquidationTask]:
            remaining = []
            for task in open_tasks:
                chain, award = task.target.chain, None
                if queues.has_room(chain):
                    award = self._auction(task, bids, free_bonds, held, must_back=must_back)
                if award is None:
                    remaining.append(task)
                    continue
                won.append(award)
                queues.take(chain)
                held.add([award])
                free_bonds.lock(award.ranks[0], award.lock)
                self.recent.append(award.ranks[0])
            return remaining

        tasks = auction(tasks, must_back=True)
        return (tasks if held.members_are_busy else auction(tasks, must_back=False)), won

    def _auction(
        self,
        task: LiquidationTask,
        bids: RevealedBids,
        free_bonds: FreeBonds,
        held: HeldAwards,
        *,
        must_back: bool,
    ) -> OpenAward | None:
        chain, limit = task.target.chain, task.value * max_bonus_ppm(self.context, task) // PPM
        standing = range(task.bonus * MIN_STANDING_PPM // PPM, limit + 1)
        rows = bids.for_task(task.target.subject, task.view, task.reserve, standing, task.bonus)
        if not rows:
            return None
        witnesses = (vector.bidder for vector, _ in rows if vector.view >= task.view)
        if needs_members(self.context, task) and not has_honest_member(self.context, witnesses):
            return None
        cooling_down = self.penalties.cooling_down()
        valid = [  # a winner could not execute at a price above the maximum bonus
            EligibleBid(vector.bidder, price, vector.bidder in cooling_down)
            for vector, price in rows
            if price <= limit
        ]
        backers = self._backers(task, valid)
        if must_back and not backers:
            return None
        offers = {  # a keeper's newest bid counts
            bid.bidder: bid
            for bid in self._within_bonds(valid, free_bonds)
            if held.may_win(bid.bidder, chain, is_backed=bool(backers))
            and free_bonds.free.get(bid.bidder, 0)
            >= bond_lock(task.value, bid.price, self.context.parameters)
        }
        outcome = settle(task.id, list(offers.values()), task.reserve, self.recent, self.rules)
        if outcome is None:
            return None
        if not self.context.network.contracts.award_names_bonus:
            limit = limit * PAYABLE_PPM // PPM
        owed = max(task.reserve, min(outcome.price, limit))
        lock = bond_lock(task.value, owed, self.context.parameters)
        ranks = backed_ranks(self.context, outcome.ranks, backers) if backers else outcome.ranks
        start, exclusive, step, open_at, last = award_times(self.context, chain, len(ranks))
        award = OpenAward(
            task=replace(task, lock=lock),
            leaf=b"",
            ranks=ranks,
            price=owed,
            lock=lock,
            start=start,
            exclusive=exclusive,
            step=step,
            open_at=open_at,
            last=last,
            is_backed=bool(backers),
            prices=first_prices(self.context, task),
        )
        decision = award_decision(self.context, award)
        self.decisions.append(decision)
        return replace(award, leaf=decision.leaf)

    def _within_bonds(self, bids: list[EligibleBid], free_bonds: FreeBonds) -> list[EligibleBid]:
        """Lower each bid to what its bond covers, since it may have grown with its task."""
        free, parameters = free_bonds.free, self.context.parameters
        return [
            replace(bid, price=min(bid.price, covered_price(free.get(bid.bidder, 0), parameters)))
            for bid in bids
        ]

    def _backers(self, task: LiquidationTask, bids: list[EligibleBid]) -> list[bytes]:
        """Return the members that bid for a task, best first, if they are enough to back it."""
        context, needed = self.context, backers_needed(self.context.faults)
        if self.rules.ranks <= needed:
            return []
        members = {
            bid.bidder: (bid.in_cooldown, -bid.price)
            for bid in bids
            if bid.bidder in context.members and bid.price >= task.reserve
        }
        return sorted(members, key=members.__getitem__) if len(members) >= needed else []

    def _any_near_liquidation(self) -> bool:
        """Return whether some account is close enough for standing bids."""
        book = self.context.book
        near = book.columns.near(self.rules.standing_health_ppm)
        return bool((near & book.without(system_accounts(self.context.network))).any())
