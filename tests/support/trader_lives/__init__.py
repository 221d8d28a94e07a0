"""Seeded lives of a trader against a whole member, on virtual time. See docs/development/faults.md.

    chains.py, bitcoin.py   the chains, which mine their blocks when they are asked
    world.py, feeds.py      the network, its feeds and its member
    keeper_urls.py          the two URLs at which a client asks keepers; each can fail or lie
    owner.py                the page's forms, the Python client and the commands
    checker.py              the five properties, judged by the chains and the member
    watcher.py              the open page, whose statements are compared with the member's
    stops.py                the owner's triggers, and their checks
    life.py, untidy.py      the actions that a seed chooses

Call `tests.support.faults.clock.install` before importing them.
"""
