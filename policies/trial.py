"""Released import path of `policies.backtest.trial.Settings`."""

from policies.backtest.trial import Settings

__all__ = ["Settings"]
