"""The keeper node: it reads chains, computes margins, decides, sends and settles.

The packages and their import order are described in docs/explanation/architecture.md.
"""

import sys

from keeper.common import reasons

sys.modules[f"{__name__}.reasons"] = reasons  # where it was in the first release

__version__ = "0.7.0"
