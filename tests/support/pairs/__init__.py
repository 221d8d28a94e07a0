"""Run every ordered pair of an owner's actions at every distance, on the real contracts and rules.

worlds.py      the conditions, and the actions that each combines
network.py     the chains and modelled members of one world
actions.py     what an owner can do
rebates.py     the order auctions in which an owner bids
invariant.py   what must hold for each account after each view
checker.py     the cases, and the loop that plays them
guards.py      checks that can be removed from the rules, to show that the checker notices
"""
