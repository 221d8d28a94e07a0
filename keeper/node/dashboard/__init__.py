"""What the owner of a keeper is told: how things stand, why, and what to do.

    sources ─ troubles ─▶ Watch ─▶ verdict ─┬─▶ the page, `keeper top`
            └ parts ──────────────────────────┘
                            └─ began, over ─▶ Diary ─▶ history, messages

A sentence is made once, here; whatever shows it only places it.
"""
