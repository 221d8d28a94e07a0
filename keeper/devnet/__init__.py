"""Run a complete network on one machine, for experiments and tests.

`keeper run` does not depend on this package. `keeper network` and `keeper vault new` use its plan
and deployment modules on real chains too.
"""
