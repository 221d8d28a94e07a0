"""Readers that decode each contract's events into positions and other state, without any I/O."""
