"""Perpetual Protocol v2: contract calls, and the venue."""
