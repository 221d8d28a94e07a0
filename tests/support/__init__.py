"""Shared fixtures, models and stand-in servers for the tests."""
