"""Build the records of the auctions that a final view awarded, as a pure function.

    the previous state's rounds ─┐
    the reveals in the payload ──┼─▶ the rounds that concluded ─▶ each award's bids ─▶ AuctionRecord
    the new state's awards ──────┘

All inputs are agreed, so a keeper without a seat gets the same records as a member, also when it
fetched the state from a peer. The state does not say which bids the rules set aside. A bid counts
as set aside if the award would have been another with it.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from keeper.common.formulas.second_price import scaled_bid
from keeper.settings.network import NetworkSpec
from keeper.snapshot.application import decode_payload
from keeper.snapshot.competition.award import auction_parameters
from keeper.snapshot.competition.bids import MAX_PRICE, BidVector, decode_reveal
from keeper.snapshot.competition.missed_turns import keepers_in_cooldown
from keeper.snapshot.competition.state import AwardState, auctions_in
from keeper.snapshot.decision_fields import AwardFields, fields_of
from keeper.snapshot.header import Payload
from keeper.snapshot.outstanding import is_new_award
from keeper.snapshot.types import EpochSetting, Snapshot
from policies.records.auction import AuctionBid, AuctionRecord, AuctionRules
from policies.records.format import DUTIES, ORDERS

SKIPPED_VIEWS = "this keeper skipped the state of a view, so the rounds of the bids are inferred"


@dataclass(frozen=True, slots=True)
class _ConcludedRound:
    """A round whose bids were compared in the view `concluded`."""

    view: int
    concluded: int
    committed: frozenset[bytes]
    vectors: tuple[BidVector, ...]


def auctions_of(
    setting: EpochSetting, previous: Snapshot | None, snapshot: Snapshot, payloads: Sequence[bytes]
) -> list[AuctionRecord]:
    """Return the auctions that were awarded after one final snapshot, up to the next one.

    Args:
        setting: the epoch's constants.
        previous: the final snapshot before, which is the parent unless this keeper skipped views.
        snapshot: the new final snapshot.
        payloads: those of the final blocks after `previous`, oldest first.
    """
    after = auctions_in(snapshot.state.rules)
    before = AwardState() if previous is None else auctions_in(previous.state.rules)
    if len(payloads) <= 1 and not _has_new_award(before, after):
        return []
    blocks = [block for block in map(decode_payload, payloads) if block is not None]
    is_child = previous is not None and snapshot.header.previous == previous.header.hash()
    rounds = _concluded_rounds(before, after, blocks, snapshot.header.view if is_child else None)
    parameters, header = snapshot.parameters(setting), snapshot.header
    network = setting.network
    rules = auction_parameters(parameters)
    ticks = {block.view: block.tick for block, _, _ in blocks}
    missed = {record.keeper: record for record in after.missed}
    auctions = []
    for award in (
        *_liquidations(network, before, after, blocks),
        *_orders(before, after),
        *(_duties(before, after, header.view) if previous else ()),
    ):
        if award.view not in ticks:  # it is older than the first view that this keeper saw
            continue
        at_ms = network.genesis_time_ms + ticks[award.view] * network.tick_ms
        auction = replace(
            award,
            at_ms=at_ms,
            value=min(award.value, MAX_PRICE),
            max_bid=min(award.max_bid, MAX_PRICE),
            in_cooldown=tuple(sorted(keepers_in_cooldown(missed, rules.jail_after, at_ms // 1000))),
            rules=AuctionRules(
                1 if award.desk == DUTIES else rules.ranks,  # a duty names only its winner
                rules.recent_awards,
                rules.share_ppm,
                rules.rival_ppm,
                0 if award.desk else rules.consistency_ppm,
            ),
            lacks="" if is_child else SKIPPED_VIEWS,
        )
        auctions.append(_with_bids(auction, [at for at in rounds if at.concluded == award.view]))
    liquidations = [auction for auction in auctions if not auction.desk]
    liquidations = _with_recent_wins(liquidations, before, after)
    return [_with_counted_bids(at) for at in (*liquidations, *(at for at in auctions if at.desk))]


def _has_new_award(before: AwardState, after: AwardState) -> bool:
    return (
        not {award.task.id for award in after.awards} <= {award.task.id for award in before.awards}
        or not {award.id for award in after.orders.awards} <= {a.id for a in before.orders.awards}
        or after.standby.encoded_roster != before.standby.encoded_roster
    )


def _concluded_rounds(
    before: AwardState, after: AwardState, blocks: Sequence[Payload], view: int | None
) -> list[_ConcludedRound]:
    """Return the rounds that concluded, oldest first. `view` is None if views were skipped.

    A round is then taken to have concluded with its last reveal, as it does unless one is withheld.
    """
    bodies = [(0, body) for round_ in before.revealing for _, body in round_.opened]
    bodies += [(header.view, body) for header, _, attached in blocks for body in attached]
    revealed: dict[int, list[tuple[int, BidVector]]] = {}
    for attached_in, body in bodies:
        if (vector := decode_reveal(body)) is not None:
            revealed.setdefault(vector.view, []).append((attached_in, vector))
    frozen = {round_.view: dict(round_.frozen) for round_ in before.revealing}
    rounds = []
    for round_ in sorted(revealed.keys() - {waiting.view for waiting in after.revealing}):
        commitments = frozen.get(round_, {})
        vectors = tuple(
            vector
            for _, vector in revealed[round_]
            # A body can name another round or bidder than its commitment did.
            if commitments.get(vector.bidder) == vector.commitment or not (view or commitments)
        )
        concluded = view or max(attached_in for attached_in, _ in revealed[round_])
        bidders = frozenset(commitments) | {vector.bidder for vector in vectors}
        if vectors:
            rounds.append(_ConcludedRound(round_, concluded, bidders, vectors))
    return rounds


def _liquidations(
    network: NetworkSpec, before: AwardState, after: AwardState, blocks: Sequence[Payload]
) -> Iterator[AuctionRecord]:
    # An award of a skipped view may have ended. Its task is then taken from the previous state.
    tasks = {task.id: task for task in (*before.tasks, *(award.task for award in after.awards))}
    for header, decisions, _ in blocks:
        for decision in decisions:
            task = tasks.get(decision.key)
            if task is None or not is_new_award(network, header.tick, decision):
                continue
            award = fields_of(decision, AwardFields)
            yield AuctionRecord(
                task.id,
                task.target.subject,
                header.view,
                0,
                award.ranks,
                award.price,
                listed=task.view,
                chain=task.target.chain,
                account=task.target.account,
                market=task.target.market,
                value=task.value,
                reserve=task.reserve,
                max_bid=task.bonus,
                bids_are_shares=True,
            )


def _orders(before: AwardState, after: AwardState) -> Iterator[AuctionRecord]:
    known = {award.id for award in before.orders.awards}
    for award in after.orders.awards:
        if award.id not in known:
            yield AuctionRecord(
                award.id,
                award.task.order,
                award.view,
                0,
                tuple(rank.keeper for rank in award.ranks),
                award.ranks[0].rebate,
                desk=ORDERS,
                listed=award.task.view,
                chain=award.destination,
                value=award.task.value,
                max_bid=award.task.spread,
            )


def _duties(before: AwardState, after: AwardState, view: int) -> Iterator[AuctionRecord]:
    if after.standby.encoded_roster == before.standby.encoded_roster:
        return
    known = {(duty.order, duty.awarded) for duty in before.standby.roster.duties}
    tasks = {task.order: task for task in before.standby.tasks}
    for duty in after.standby.roster.duties:
        if (duty.order, duty.awarded) not in known:
            task = tasks.get(duty.order)
            yield AuctionRecord(
                duty.id,
                duty.order,
                view,
                0,
                (duty.keeper,),
                duty.rebate,
                desk=DUTIES,
                listed=task.view if task else 0,
                chain=duty.chain,
                value=duty.value,
                max_bid=max(duty.rebate, task.premium) if task else MAX_PRICE,
                tie_break=duty.order + view.to_bytes(8, "big"),
            )


def _with_bids(auction: AuctionRecord, rounds: Sequence[_ConcludedRound]) -> AuctionRecord:
    """Add each keeper's bid. Its latest valid one replaces those of earlier rounds."""
    bids: dict[bytes, AuctionBid] = {}
    for vector in (vector for round_ in rounds for vector in round_.vectors):
        if (bid := vector.bid_for(auction.task)) is None:
            continue
        price = bid.price
        if auction.bids_are_shares:
            price = scaled_bid(price, bid.bonus, auction.max_bid)
        if auction.desk or price <= auction.max_bid:
            bids[vector.bidder] = AuctionBid(vector.bidder, price, vector.view)
        else:
            bids.setdefault(vector.bidder, AuctionBid(vector.bidder, price, vector.view, False))
    if auction.bids_are_shares:
        bids |= _lowered_bids(auction, bids)
    return replace(
        auction,
        bids=tuple(sorted(bids.values(), key=lambda bid: (-bid.price, bid.bidder))),
        rounds=tuple(round_.view for round_ in rounds),
        committed=tuple(sorted({bidder for round_ in rounds for bidder in round_.committed})),
    )


def _lowered_bids(
    auction: AuctionRecord, bids: Mapping[bytes, AuctionBid]
) -> dict[bytes, AuctionBid]:
    """Return the bids that rank below a lower one, each at the most that its rank allows.

    The rules have lowered them to what their bonds cover, which the state does not keep.
    """
    lowered, ceiling = {}, auction.price
    is_explained = auction.price in (auction.reserve, *(bid.price for bid in bids.values()))
    for rank, bidder in enumerate(auction.ranks):
        has_set_price = rank == 1 and not is_explained
        if rank and bidder in bids and (has_set_price or bidder not in auction.in_cooldown):
            if bids[bidder].price > ceiling:
                ceiling = max(auction.reserve, ceiling - (rank > 1))
                lowered[bidder] = replace(bids[bidder], price=ceiling)
            ceiling = min(ceiling, bids[bidder].price)
    return lowered


def _with_recent_wins(
    auctions: Sequence[AuctionRecord], before: AwardState, after: AwardState
) -> list[AuctionRecord]:
    """Add the wins that preceded each liquidation's auction, and return them in that order.

    The state lists a view's winners in order, but not their tasks. An auction gets a place of its
    winner at which the ranking gives its ranks, and the auction with the fewest chooses first.
    """
    # A view can have more awards than the state lists, and only the last ones have a known order.
    listed = after.recent[-len(auctions) :] if auctions else ()
    unlisted = Counter(auction.winner for auction in auctions) - Counter(listed)
    winners = (*unlisted.elements(), *listed)
    wins = [Counter((*before.recent, *winners[:place])) for place in range(len(winners))]

    def places_of(auction: AuctionRecord) -> list[int]:
        own = [place for place, winner in enumerate(winners) if winner == auction.winner]
        return [place for place in own if _has_its_ranks(auction, wins[place])] or own

    placed: list[tuple[int, AuctionRecord]] = []
    choices = [(auction, places_of(auction)) for auction in auctions]
    for auction, places in sorted(choices, key=lambda row: len(row[1])):
        taken = {place for place, _ in placed}
        place = next((place for place in places if place not in taken), places[0])
        placed.append((place, replace(auction, recent=tuple(sorted(wins[place].items())))))
    return [auction for _, auction in sorted(placed, key=lambda row: row[0])]


def _has_its_ranks(auction: AuctionRecord, wins: Counter[bytes]) -> bool:
    outcome = auction.outcome((bid for bid in auction.bids if bid.bidder in auction.ranks), wins)
    return outcome is not None and outcome.ranks == auction.ranks


def _with_counted_bids(auction: AuctionRecord) -> AuctionRecord:
    """Mark the bids with which the ranks or the price would have been others."""
    won = [bid for bid in auction.bids if bid.bidder == auction.winner]

    def would_win(bid: AuctionBid) -> bool:  # a member that may not win can still get a later rank
        outcome = auction.outcome((*won, bid)) if won and bid not in won else None
        return outcome is not None and outcome.ranks[0] != auction.winner

    ranked = [bid for bid in auction.bids if bid.bidder in auction.ranks and not would_win(bid)]
    agreed = auction.outcome(ranked)

    def is_counted(bid: AuctionBid) -> bool:
        if bid in ranked or bid.price < auction.reserve:
            return bid.counted
        outcome = auction.outcome((*ranked, bid))
        return (
            bid.counted
            and agreed is not None
            and outcome is not None
            # A member can take the rank of the bid that has set the price.
            and (outcome.ranks == agreed.ranks or agreed.price < outcome.price == bid.price)
            and outcome.price <= max(agreed.price, auction.price)
        )

    return replace(auction, bids=tuple(replace(at, counted=is_counted(at)) for at in auction.bids))
