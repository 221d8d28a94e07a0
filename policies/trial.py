"""Re-export the backtest simulator's `Settings` under the import path of earlier releases."""

from policies.backtest.trial import Settings

__all__ = ["Settings"]
