"""Run a test's chains on geth, with a final block that has no state any more."""

from pathlib import Path

import pytest

from keeper.chain.port import RECENT_STATES
from keeper.common.errors import UnreachableError
from keeper.devnet.nodes.geth import ensure_geth, node_report
from tests.support.anvil import CACHE

FINALITY_S = RECENT_STATES + 2
ON_GETH = "--client", "geth", "--finality", f"{FINALITY_S}s"
FINAL_STATE_PROBE, MAX_PROBES = "eth_call: historical state … is not available", 8
"""A trader's command asks once for the final state, which archive nodes serve, and then reads logs.
geth's log does not name the sender. A keeper's periodic read would exceed this number."""


def require_geth() -> None:
    """Skip the test if there is no geth, and none can be built."""
    try:
        ensure_geth(CACHE)
    except UnreachableError as error:
        pytest.skip(f"no geth: {error}")


def check_tutorial_errors(devnet: Path) -> None:
    """Assert that geth has answered no unexpected error, apart from the traders' probes."""
    errors = node_report(devnet).get("unexpected_rpc_errors", {})
    assert errors.pop(FINAL_STATE_PROBE, 0) <= MAX_PROBES
    assert errors == {}
