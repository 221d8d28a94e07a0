"""Agree on events above the cut, so that a trader does not wait for finality.

    logs ─▶ events.py ─▶ member.py ─▶ observations ─▶ agreement.py ─┬▶ answers.py ─▶ liquidations
                                                                    └▶ advances.py ─▶ credits

Payments, the ledger, bonds and slashing read only final blocks. See docs/explanation/reports.md.

Terms:
    fact: an account's unfinalized deposits of one token, or its unfinalized trades at one venue.
    report: the part of an observation that lists requests for credit, and the facts that differ
        from the agreed ones.
    answer: a deposit or a reduction of a position, by which an owner answers a margin call.
    advance: the part of a confirmed, unfinalized deposit that counts for credit.
"""
