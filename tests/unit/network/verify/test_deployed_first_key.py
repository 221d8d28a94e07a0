"""`verify --strict` needs the first ceremony's record."""

from keeper.network.verify.deployed import FIRST_KEY, needs_record
from keeper.network.verify.founder import key_text
from tests.support.clearing_model import NETWORK


def test_an_unchecked_key_fails_also_without_a_list() -> None:
    assert needs_record({FIRST_KEY: key_text(NETWORK, (1, b""), None)})
    assert not needs_record({FIRST_KEY: "0x01, made by the 4 first members"})
