"""Let an outsider exceed a bound of whole members, and compare an honest user's results.

    bounds.py ─▶ world.py ─▶ users.py, beside outsider.py and peers.py ─▶ checker.py

A *flood* is an outsider's stream of the cheapest entries that a bound counts. The *control* is the
same run without a flood. See docs/development/faults.md.
"""
