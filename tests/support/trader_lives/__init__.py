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

A trader's life uses the page's forms against one whole member, at 13 to 19 minutes to finality. Its
seed chooses USDC, WETH or bitcoin, $100 to $2 million, a contract version from 4 on, whether the
member reads exchanges, each chain's feed, and fourteen actions. The owner trades, hedges, sets
stops, lends, withdraws and waits for weeks, through a fall, a sleeping laptop, and absent or lying
keepers. `untidy.py` adds overlapping orders in two markets, a flow, a frozen or retired feed, and a
touched level. The open page is compared with the member throughout, and the life ends in cash. Both
keepers' URLs lead to that member, which is stopped during long waits.
"""
