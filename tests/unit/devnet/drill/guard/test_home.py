"""The temporary home names no service or secret of the original."""

from pathlib import Path

import pytest

from keeper.bridges import known
from keeper.devnet.drill.guard.home import copied_settings, left_out
from keeper.settings import config
from keeper.venues.deployments import section_of


@pytest.mark.slow
def test_only_listed_settings_are_copied(tmp_path: Path) -> None:
    url, chains = "http://secret.invalid", (8453, 42161)
    outside = {"routes": {"zerox": {"url": url}}, "auction": {"relay": url}, "later": url}
    across = known.section("across", "USDC", chains) | {"service": url, "api_key": "secret"}
    content = {
        "node": {"mode": "shadow", "password_file": "secret"},
        "http": {"port": 1, "host": "secret"},
        "chains": {str(chain): {"rpc": [url], "send": [url]} for chain in chains},
        "notify": {"heartbeat": url},
        "signer": {"url": url},
        "guard": {"serve_published": True},
        "exchanges": {"okx": {"key_file": "secret"}},
        "policies": {"liquidation": "secret.py:Policy"},
        "venues": {"base": section_of("aave_v3@base") | outside, "plug": {"kind": "secret"}},
        "bridges": {"fast": across, "warp": {"kind": "hyperlane", "chains": {}}},
    }
    original, services = config.read(tmp_path, content), {"fast": "http://stand-in.invalid"}
    copied = copied_settings(original, original.chains, services)
    assert "secret" not in repr(copied)
    copy = config.read(tmp_path, copied)
    assert (list(copy.venues), list(copy.bridges)) == (["base"], ["fast"])
    assert not copy.guard.serve_published
    assert not copy.venues["base"]["liquidate"]
    assert left_out(original, services) == [
        "the bridge warp", "the further sale routes of base", "private relays",
    ]  # fmt: skip
