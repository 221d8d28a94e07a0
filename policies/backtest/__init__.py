"""Backtests and parameter sweeps of policies."""
