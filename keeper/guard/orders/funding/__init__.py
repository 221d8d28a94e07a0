"""Read, value and simulate protection orders and bridge orders, for their funding sources.

    guard.db ─▶ service.py ─▶ watched.py ─┬▶ loan_order.py ─▶ sources/protection_order.py
                                          └▶ transfers.py ─┬▶ sources/bridge_order.py
                                                           └▶ deposits.py (to an exchange)

`keeper.guard.orders` defines the orders and their terms. A keeper without orders does not import
this package. `published.py` finds the orders of other people, for a keeper that serves them.

Terms:
    rehearsal: a simulation of an order, sent from its owner with the health factor bounds lifted.
    receiving order: the protection order that uses the funds which a bridge order delivers.
    foreign transfer: one that another keeper sent under an order of which this keeper has a copy.
"""
