"""Atomic flows and their makers' offers, and the certified state that they are planned on.

A flow is a set of payments or trades (its legs) on several chains, which all happen or none does.

The rules that decide a flow's outcome are in keeper/snapshot/settlement, and the keepers' relaying
is in keeper/network/duties.

Terms:
    maker: a party that pays on one chain and is paid on another, through a flow.
    offer: a maker's terms for one asset in one direction. The route planner treats it as a lane.
    filler: a party that delivers a cross-chain order from its own funds.
"""
