"""A keeper bids under the network's rules, and a backtest on its record gives the same outcomes.

The keeper has the node's own view, bidder and record of auctions. Its commitments may come late,
its rivals tie with it or bid close enough to make it yield, and a small bond lowers its bids.
"""

import random
from pathlib import Path

import pytest

from keeper.network.auction_record import auctions_of
from keeper.network.runners.auction.bidder import Bidder
from keeper.network.runners.auction.market_view import desired_bids_of, market_view
from keeper.snapshot.derive import payload_bytes
from policies.api import Gas
from policies.backtest.records.fitted_rivals import fit
from policies.backtest.records.own_record import count_mismatches, shadow
from policies.backtest.records.recorded import rerun_policy
from policies.closer import Closer
from policies.records.auction import AuctionRecord, OwnBids
from policies.records.format import Decided, RecordWriter, Viewed, entries_in
from policies.records.tasks import tasks_of
from policies.sandbox.discovery import spec_of
from tests.support.models.clearing import ETH, UNIT, USD, A, B, ClearingEnv, trader

RIVALS = tuple(bytes([50 + number]) * 20 for number in range(3))
CLOSER = spec_of("closer")
GAS = tuple(Gas(chain, 10**9, 2_000 * 10**8) for chain in (A, B))


def write_record(path: Path, *, has_seat: bool, falls: int = 30) -> bytes:
    """Liquidate the same six accounts several times, and return the keeper's address."""
    env, rng = ClearingEnv(), random.Random(has_seat)
    me = env.addresses[0] if has_seat else b"m" * 20
    bidder = Bidder(env.network.id, 1, env.setting.config, me, env.parameters)
    per_usd = USD * env.parameters.competition.bond_per_unit
    for keeper in (me, *RIVALS):
        env.bond(keeper)
    env.prices[ETH] = 1_820 * 10**8
    for number in range(1, 7):
        env.deposit(trader(number), A, 1_000 * USD)
    vectors, awards, record = [], [], RecordWriter(path, {"keeper": me.hex()})

    def step(bond: int) -> None:
        previous, snapshot = env.snapshot, env.view()
        payload = payload_bytes(snapshot, env.attachments)
        for auction in auctions_of(env.setting, previous, snapshot, [payload]):
            record.append(auction)
        awards.extend(decision for decision in snapshot.decisions if decision.kind == "Award")
        for award in [award for award in awards if env.chains[B].now >= award.fields[7]]:
            env.execute(award, award.fields[6][0])
            awards.remove(award)
        state = env.competition
        bidder.follow(env.number, state)
        for round_ in state.revealing:
            for vector in vectors:
                if (vector.bidder, vector.commitment) in round_.frozen:
                    env.reveal(vector)
        if not state.tasks:
            return
        view = market_view(env.setting, snapshot, GAS, {}, tasks=state.tasks, bond_free=bond)
        decisions = tuple(Closer().decide(view, b"")[0])
        record.append(Viewed(view))
        record.append(Decided(view.view, "closer", "closer", decisions, b""))
        tasks = {task.target.subject: task for task in state.tasks}
        desired = desired_bids_of(decisions, tasks)
        if bidder.commit(state.collecting, desired, bond, bytes(32), lambda _: bytes(64)):
            offers = {bid.subject: bid.price for bid in bidder.vectors[state.collecting].offers}
            record.append(OwnBids(state.collecting, tuple(offers.items())))
            vectors.append(env.commit(me, offers, members=1 if rng.random() < 0.15 else None))
        shares = (40, 70, 90, 97, 97, 100, 103)
        for rival in RIVALS[: rng.randint(1, 3)]:
            prices = {bid.subject: bid.price * rng.choice(shares) // 100 for bid in desired}
            vectors.append(env.commit(rival, prices))

    with record:
        for fall in range(falls):
            for number in range(1, 7):
                env.chains[B].set_position(trader(number), ETH, 4 * UNIT, -8_000 * USD)
            bond = (10**6 if fall % 5 else 1_500) * per_usd
            for _ in range(4):
                step(bond)
            while awards:
                step(bond)
    return me


@pytest.fixture(scope="module", params=[True, False], ids=["with a seat", "without"])
def keeper(request, tmp_path_factory) -> tuple[Path, bytes, list[AuctionRecord]]:
    path = tmp_path_factory.mktemp("keeper") / "record.fkrec"
    me = write_record(path, has_seat=request.param)
    return path, me, [entry for entry in entries_in(path) if isinstance(entry, AuctionRecord)]


async def test_a_backtest_gives_the_live_outcome_of_every_auction(keeper) -> None:
    path, me, auctions = keeper
    in_time = [auction for auction in auctions if auction.bid_of(me)]
    won = [auction for auction in auctions if auction.winner == me]
    assert len(auctions) > len(in_time) >= 50
    assert any(one.bids[0].price == one.bid_of(me).price and one.winner != me for one in in_time)
    assert await count_mismatches(CLOSER, path) == (len(in_time), 0)
    score = await rerun_policy(CLOSER, path, 1)
    assert (score.executed, score.lost) == (len(won), len(auctions) - len(won))
    assert score.paid == sum(auction.price for auction in won)
    pool = sum(auction.price for auction in auctions) * 15 // 100
    assert score.rewards == pytest.approx(pool * len(won) / len(auctions), abs=100)
    assert (score.total, score.caveats) == (score.net + score.rewards, [])


async def test_another_policy_is_a_mismatch_and_wins_only_above_the_best_rival(keeper) -> None:
    path, me, auctions = keeper
    timid = spec_of("closer@bid_share_ppm=600000")
    compared, mismatches = await count_mismatches(timid, path)
    assert mismatches > compared // 2
    result = await shadow(timid, entries_in(path), me)
    weak = [
        auction
        for auction in auctions
        if all(bid.price < auction.max_bid * 0.6 for bid in auction.bids if bid.bidder != me)
    ]
    assert 0 < result.would_win <= len(weak)
    assert result.would_win + result.would_lose == result.awarded == len(auctions)


def test_tasks_has_a_row_for_each_auction_and_rivals_omits_the_keeper(keeper) -> None:
    path, me, auctions = keeper
    rows = [row for row in tasks_of(path) if row.winner]
    assert sorted((row.task, row.price, row.won) for row in rows) == sorted(
        (auction.task, auction.price, auction.winner == me) for auction in auctions
    )
    assert all(row.bid >= row.price for row in rows if row.won)
    assert [rival.name for rival in fit(path)[0]] == [rival.hex()[:12] for rival in RIVALS]
