"""Shared types and utilities: units, errors, reason codes, legs, plans, hashes and the database.

This package imports no other package. Code that only one package uses does not belong here.
"""
