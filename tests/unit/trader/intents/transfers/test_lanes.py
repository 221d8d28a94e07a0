"""Where a trader's bridges come from."""

import pytest

from keeper.bridges import known
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.trader.intents.transfers.lanes import load_bridges

CHAINS = ChainId(8453), ChainId(42161)


def test_given_bridges_replace_the_networks_which_replace_the_built_in_ones(tmp_path):
    def names(given):
        return [named.name for named in load_bridges(given, tmp_path, CHAINS)]

    assert names(None)[:3] == ["usdc_across", "usdc_cctp:fast", "usdc_cctp:standard"]
    section = known.section("across", "USDC", CHAINS)
    for name in ("bridges", "own"):
        text = known.section_text(name, section)
        (tmp_path / f"{name}.toml").write_text(text, encoding="utf-8-sig", newline="\r\n")
    assert names(None) == ["bridges"]
    assert names(tmp_path / "own.toml") == ["own"]
    assert names({"home": section}) == ["home"]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("[", "cannot read"),
        ("", "must have sections"),
        ("[bridges]\nkind = 'cctp'", "must have sections"),
        ("[bridges.usdc]\nasset = 'USDC'", "kind is missing"),
    ],
)
def test_a_bad_file_is_refused_with_its_cause(tmp_path, text, cause):
    (tmp_path / "bridges.toml").write_text(text)
    with pytest.raises(ConfigError, match=cause):
        load_bridges(None, tmp_path, CHAINS)
