"""Measure a network with many accounts. `--part NAME` selects parts; by default all of them run."""

from scripts.benches import _scale_backlog, _scale_member
from tests.support.figures import run_parts

if __name__ == "__main__":
    run_parts(__doc__, {"backlog": _scale_backlog.run, "member": _scale_member.run})
