"""The random search for faults, which runs for a given time and is no part of a release.

    checkers.py ─▶ schedule.py ─▶ search.py ─▶ progress.json, failed_seeds.toml

See docs/development/release.md.
"""
