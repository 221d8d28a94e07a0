"""The rules that settle flows, cross-chain orders and Bitcoin payments.

Planning a flow is the trader's side, in keeper/flows.
"""
