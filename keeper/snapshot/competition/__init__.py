"""The rules of the keepers' auctions: tasks, sealed bids, awards, bonds, slashing and rewards.

The bidder's side is in keeper/node/policy_runtime.

Terms:
    task: a position to reduce, an order to fill, or a duty to take.
    duty: one keeper's liability, for a period, that a standby order's requests are filled.
    subject: the id of the position or order that a bid is for.
    vector: all bids of one keeper in one round.
    rank: a keeper's place in an award. Rank 0 is the winner.
    lock: the part of a winner's bond that is at stake.
    charge: a penalty that slashes a bond.
    no-show: an award that its winner did not execute.
    rebate: what a keeper bids for the right to fill an order, to the benefit of the user.
    reserve price: the minimum bid.
    target: the health factor that a liquidation restores.
"""
