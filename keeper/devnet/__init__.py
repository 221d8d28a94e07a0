"""A complete network on one machine, for experiments and tests.

`keeper run` and real transactions do not depend on this package.
"""
