"""Margin accounts and hedged pairs, behind the same port and planner as loans."""
