"""Optimal routing of funds across pools and bridges, with a verifiable optimality bound.

This package is pure: it uses no clock, randomness or sockets, and floats appear only inside the
optimisers. keeper/bridges reads the chains and moves the funds.
"""
