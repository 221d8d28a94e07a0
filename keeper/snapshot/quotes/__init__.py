"""Give each due order one price, from what members observed after they had seen the order.

    observed orders ──────────────────────┐
    exchanges' prices, or the feed's round ─▶ pricing.py ─▶ rule.py ─▶ Quote leaves

docs/explanation/quotes.md explains the design.
"""
