"""Get each due order a quote, and fill it at that quote.

    requests.py   due orders and exchange prices ─▶ observation ─▶ keeper/snapshot/quotes
    sender.py     a final view's quotes and votes ─▶ one transaction

`fill`, which ends an order at the feed's price once its quotes have expired, is a due call.
"""
