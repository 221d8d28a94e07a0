"""A venue's error is explained, whichever client reports it."""

import pytest

from keeper.chain.port import Simulation
from keeper.venues.reverts import explain_rescue_revert

CAP = "the pool's supply cap is reached (SupplyCapExceeded)"


@pytest.mark.parametrize(
    ("data", "reason", "explained"),
    [
        ("f58f733a", "execution reverted", CAP),
        ("f58f733a", "execution reverted: custom error 0xf58f733a", CAP),
        ("08c379a0", "execution reverted: 51", CAP),
        ("12345678", "execution reverted", "execution reverted: custom error 0x12345678"),
        ("08c379a0", "protect: healthy", "protect: healthy"),
        ("", "the limit is 51", "the limit is 51"),
    ],
)
def test_known_errors_are_named_and_others_keep_their_selector(data, reason, explained):
    result = Simulation(False, bytes.fromhex(data), reason=reason)
    assert explain_rescue_revert(result.cause) == explained
