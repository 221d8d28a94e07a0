"""Read a home's certified state within a command's session."""

from collections.abc import Awaitable
from pathlib import Path

from keeper.cli.common.onchain import session_of
from keeper.flows.certified_state import CertifiedState, read_state
from keeper.settings import config


def home_state(home: Path) -> Awaitable[CertifiedState]:
    """Return the newest final state of a home; see `read_state`."""
    return read_state(session_of(config.load(home.resolve())), home)
