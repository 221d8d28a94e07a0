"""Read, convert and export the price series and accounts that backtests use."""
