"""The formulas that the network's rules share with backtests and clients."""
