"""Pluggable policies: pure functions from an agreed market view to decisions.

    import policies
    results = policies.run("sample", "pacing", "closer")

This backtests the built-in policies `pacing` and `closer` on `sample`, a synthetic day of
prices (docs/how-to/backtest.md). A policy itself imports `policies.api`.

A market view holds the prices, accounts and tasks of one moment. A decision is an `Act`, which bids
on a task or lists steps to execute, a `Skip` or a `Defer`.

Terms:
    record: a file of views and decisions that a node wrote, or of accounts and prices.
    band: the net exposure to one underlying asset that a hedge tolerates.
    host: the parent of a policy's process.
    manifest: a policy's own declaration of its kind and limits.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from policies.backtest.compare import compare
    from policies.backtest.notebook import Results, run
    from policies.backtest.routing.flow import RoutingOptions
    from policies.backtest.routing.runs import backtest_routing
    from policies.backtest.sweeps.search import sweep

__all__ = ["Results", "RoutingOptions", "backtest_routing", "compare", "run", "sweep"]
_MODULES = {
    "RoutingOptions": "routing.flow",
    "Results": "notebook",
    "backtest_routing": "routing.runs",
    "compare": "compare",
    "run": "notebook",
    "sweep": "sweeps.search",
}


def __getattr__(name: str) -> Any:
    """Import the backtest API lazily, because a policy's own process does not need it."""
    if name not in __all__:
        raise AttributeError(f"module 'policies' has no attribute {name!r}")
    from importlib import import_module

    return getattr(import_module(f"policies.backtest.{_MODULES[name]}"), name)
