"""Move a trader's tokens to another chain over the cheapest acceptable route.

choice.py     ranks the routes; pure
lanes.py      the bridges that a trader has, and their prices
routing.py    compares the routes of a planned transfer, and builds its steps
payment.py    sends a step's tokens exactly once
bridging.py   runs the steps "bridge" and "deposit"

Terms:
    route: an origin chain, with either the keepers' fill or a bridge. The fast and the standard
        transfers of CCTP are two routes.
    claim: the transaction that mints a CCTP transfer on its destination. The trader sends it.
"""
