"""The rules of the keepers' auctions: tasks, sealed bids, awards, bonds, slashing and rewards.

The bidder's side is in keeper/policy_runtime.
"""
