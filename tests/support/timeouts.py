"""Test timeouts, which are longer on a busy machine so that slowness does not fail a test."""

from contextlib import AbstractContextManager

import trio

from keeper.devnet.cluster import scaled_timeout


def fail_after(seconds: float) -> AbstractContextManager[trio.CancelScope]:
    """Raise TooSlowError after a timeout that is scaled by the machine's load."""
    return trio.fail_after(scaled_timeout(seconds))
