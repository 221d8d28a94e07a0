"""Liquidate borrowers on third-party venues with the liquidation policy."""
