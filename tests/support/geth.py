"""Run a test's chains on geth, with a final block that has no state any more."""

import pytest

from keeper.chain.port import RECENT_STATES
from keeper.common.errors import UnreachableError
from keeper.devnet.geth import ensure_geth
from tests.support.anvil import CACHE

FINALITY_S = RECENT_STATES + 2
ON_GETH = "--client", "geth", "--finality", f"{FINALITY_S}s"


def require_geth() -> None:
    """Skip the test if there is no geth, and none can be built."""
    try:
        ensure_geth(CACHE)
    except UnreachableError as error:
        pytest.skip(f"no geth: {error}")
