"""Measure the gas of the contracts, at the prices of Osaka and Amsterdam."""
