"""The rules of the competition: tasks, sealed bids, awards, bonds, rewards.

The bidder's own side is in keeper/policy_runtime.
"""
