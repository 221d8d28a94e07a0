"""Drills: liquidate every account once on local forks of real chains.

Nothing is sent to the original chains.
"""
