"""Adapters for third-party bridges, and tracking of the keeper's own transfers over them.

Route planning is in keeper/route.
"""
