"""Importing this replaces the system clocks for good. A program imports it before the product."""

from tests.support.faults import clock

__all__ = ["clock"]
clock.install()
