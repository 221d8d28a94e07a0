"""A node's readiness, alerts, notifications and heartbeat.

A *condition* is the current result of one check of a component: ok, bad or unknown. An *alert* is a
bad condition as it is shown and announced. `kinds.py` has one row for each kind, and
`conditions.py` derives every status from those rows.
"""
