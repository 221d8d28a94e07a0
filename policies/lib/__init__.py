"""Calculations that the built-in policies share."""
