"""Clocks, queues and timeouts, which decide when work runs."""
