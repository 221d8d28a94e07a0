"""The Aave drill values gas at the price of the native token."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import structlog

from keeper.common.units import symbol
from keeper.devnet.drill import aave

ETHEREUM_WETH = bytes.fromhex("C02aaA39b223FE8D0A0e5C4F27eAD9083C756Cc2")
TOKEN, OTHER = b"\1" * 20, b"\2" * 20


@pytest.mark.parametrize(
    ("chain", "tokens", "expected"),
    [
        (1, {"WETH": OTHER, "ether": ETHEREUM_WETH}, "ether"),
        (137, {"WETH": TOKEN, "WPOL": OTHER}, "WPOL"),
        (31337, {"WETH": TOKEN}, "WETH"),
        (137, {"WETH": TOKEN}, "WBTC"),
    ],
)
def test_gas_is_valued_at_the_native_reserve_or_else_at_the_collateral_with_a_warning(
    chain: int, tokens: dict[str, bytes], expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    venue = Mock()
    monkeypatch.setattr(aave, "AaveVenue", venue)
    monkeypatch.setattr(aave, "ActStore", Mock())
    reserves = [
        SimpleNamespace(asset=symbol(name), token=token)
        for name, token in {"WBTC": b"\3" * 20, **tokens}.items()
    ]
    fork = Mock(market=Mock(chain=chain, reserves=reserves), target=Mock(collateral=symbol("WBTC")))
    with structlog.testing.capture_logs() as logs:
        aave._Session(fork, Mock(), Mock(), Mock())
    assert venue.call_args.args[-1] == symbol(expected)
    assert [entry["asset"] for entry in logs] == (["WBTC"] if expected == "WBTC" else [])
