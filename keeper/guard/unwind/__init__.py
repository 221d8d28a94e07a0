"""Repay a loan by selling its own collateral, under an unwind order that the owner signed.

    order.py ─▶ draft.py ─▶ signing.py ─▶ guard.db ─▶ check.py ─▶ quote.py

`routes.py` quotes the sale.
"""
