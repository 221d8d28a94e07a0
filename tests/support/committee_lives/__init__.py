"""Seeded lives of a committee: whole keepers on virtual time, at Ethereum's finality.

    plan.py       what a seed chooses
    network.py    the chains, the keepers' processes, and the passing of time
    operators.py  the operators, who use only public commands and the dashboard's advice
    traders.py    a withdrawal, a stop and a liquidation that are in flight
    checker.py    the properties, read from the chains and the homes
    life.py       the events

Keepers are stopped during long waits, so a life tests no fault that needs an hour of running.
A seed fixes the events and their victims, but the keys and the seats differ in each run.

A committee's life runs four or five whole keepers at Ethereum's finality, with ticks of 3 s. Its
seed orders joins, leaves, resharings, restores, kills and upgrades from release 0.7.0, whose own
code runs in the same process. Operators follow only the dashboard's advice, and the checker stops a
member when all are green.
"""
