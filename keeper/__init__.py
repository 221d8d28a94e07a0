"""The keeper node: it reads chains, computes margins, decides, sends and settles.

The packages and their import order are described in docs/explanation/architecture.md.
"""

__version__ = "0.8.0"
