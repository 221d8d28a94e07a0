"""`keeper policy`: write, check, backtest and promote policies."""
