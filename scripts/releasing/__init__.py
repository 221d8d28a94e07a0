"""The checks that a release needs beyond CI, of which a change repeats only those it can affect.

    parts.py ─▶ a part's processes, with tracer.py ─▶ its inputs ─▶ inputs.py ─▶ results.py

See docs/development/release.md.
"""
