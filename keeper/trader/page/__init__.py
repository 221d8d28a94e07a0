"""`keeper trade page`: a margin account in the browser. Its scripts are in keeper/web/page/trade.

    form ─▶ preview ── confirmed by its id ──▶ stored intent ─▶ job ─▶ key or browser wallet

The browser sends the text of forms and the ids of intents. It sends no call data and no recipient,
and computes no money.

Terms:
    preview: a planned intent that waits for the trader's confirmation.
    job: the thread that runs one intent.
    section: a part of the page's data that is read by itself, and has its own age and error.
"""
