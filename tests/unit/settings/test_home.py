"""A home is written only after all of its settings were checked."""

import pytest

from keeper.common.errors import ConfigError
from keeper.settings import home


@pytest.mark.parametrize("sections", ["[unknown]\n", "not TOML"])
def test_invalid_appended_sections_leave_no_home(tmp_path, sections):
    with pytest.raises(ConfigError):
        home.create(
            tmp_path / "home",
            None,
            {1: ("http://127.0.0.1:1",)},
            "password",
            mode="shadow",
            p2p_port=None,
            http_port=8000,
            sections=sections,
        )
    assert not (tmp_path / "home").exists()
