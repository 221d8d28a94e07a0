"""`verify --strict` needs the first ceremony's record of a network founded with rule set 4."""

import pytest

from keeper.network.verify.deployed import FIRST_KEY, needs_record
from keeper.network.verify.founder import key_text
from tests.support.clearing_model import NETWORK


@pytest.mark.parametrize(("founded_with", "fails"), [(3, False), (4, True)])
def test_an_unchecked_key_fails_also_without_a_list(founded_with: int, fails: bool) -> None:
    spec = NETWORK.with_rule_set(founded_with)
    assert needs_record(spec, {FIRST_KEY: key_text(spec, (1, b""), None)}) is fails
    assert not needs_record(spec, {FIRST_KEY: "0x01, made by the 4 first members"})
