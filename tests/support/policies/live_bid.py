"""One auction of a node's own bidder under the network's rules, while the price moves."""

from collections.abc import Callable

from keeper.network.auction_record import auctions_of
from keeper.network.runners.auction.bidder import Bidder
from keeper.network.runners.auction.market_view import desired_bids_of
from keeper.snapshot.derive import payload_bytes
from policies.api import Act, Wide
from policies.records.auction import AuctionRecord, OwnBids
from policies.records.format import Decided
from tests.support.models.clearing import E8, ETH, ClearingEnv

ME, RIVAL = b"m" * 20, b"r" * 20


def live_auction(
    env: ClearingEnv, act_on: Callable[[bytes], Act], rival_act: int, bond: int, ether: int
) -> tuple[Decided, OwnBids, AuctionRecord]:
    """Auction the only task, and return the entries of the record of `ME`.

    Args:
        env: has the task.
        act_on: returns the policy's act for the task's id.
        rival_act: the µUSD that a rival with an ample bond asks for.
        bond: the keeper's bond in µUSD.
        ether: the price in dollars at the award.
    """
    bonds = {ME: bond * env.parameters.competition.bond_per_unit, RIVAL: 10**20}
    for keeper, amount in bonds.items():
        env.bond(keeper, amount)
    env.view()
    (task,), round_ = env.competition.tasks, env.competition.collecting
    subject = task.target.subject
    acts = {RIVAL: Act(subject, rival_act, Wide(1), 1, ""), ME: act_on(subject)}
    vectors, sent = [], {}
    for keeper, act in acts.items():
        bidder = Bidder(env.network.id, 1, env.setting.config, keeper, env.parameters)
        desired = desired_bids_of([act], {subject: task})
        bidder.commit(round_, desired, bonds[keeper], bytes(32), lambda _: bytes(64))
        (bid,) = bidder.vectors[round_].bids
        vectors.append(env.commit(keeper, {subject: bid.price}, bonus=bid.bonus))
        sent[keeper] = OwnBids(round_, ((subject, bid.price),), tuple(bidder.sent.items()))
    decided = Decided(env.number, "mine", "mine", (acts[ME],), b"")
    env.prices[ETH] = ether * E8
    env.freeze()
    for vector in vectors:
        env.reveal(vector)
    previous, snapshot = env.snapshot, env.view()
    payload = payload_bytes(snapshot, env.attachments)
    (auction,) = auctions_of(env.setting, previous, snapshot, [payload])
    return decided, sent[ME], auction
