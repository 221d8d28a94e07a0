"""The income ledger: every income and cost of a keeper, by policy.

    receipts, gas, bridge fees ─▶ own account ─▶ /status, dashboard, metrics, CSV, the record
    final views ─┬──────────────▶     ▲ corrects it
                 └──────────────▶ public accounts ─▶ the live page's ranking, the record

The *own account* is complete, and has a transaction as soon as it is mined. A *public account* has
what the final views show of one keeper, so every node computes the same one. To *book* an entry is
to add it, or to replace the entry of the same identity.
"""
