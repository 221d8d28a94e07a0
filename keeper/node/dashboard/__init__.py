"""The operator's dashboard: the keeper's status, its cause, and the recommended actions.

    sources ─ alerts ─▶ AlertTracker ─┬─ overall status ───▶ web page, `keeper top`
                                      └─ raised, resolved ─▶ EventLog, notifications

All display text is produced here. The web page and the terminal only lay it out.
"""
