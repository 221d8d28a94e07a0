"""Devnet scenarios and the assertions that must hold afterwards.

The parent package starts and stops the processes.
"""
