"""The running keeper: builds all components and runs them, standalone or epoch by epoch.

Deterministic rules that all keepers must reproduce belong in keeper/snapshot. Code for a specific
venue or bridge belongs in its own package.
"""
