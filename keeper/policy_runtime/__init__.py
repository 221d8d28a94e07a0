"""Runs the plug-ins of policies/: shows them the market, checks what they ask for, sends it.

The plug-ins themselves are in policies/; what a node does for everybody is in keeper/node/duties.
"""
