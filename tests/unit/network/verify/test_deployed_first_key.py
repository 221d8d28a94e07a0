"""`verify` needs the first ceremony's record."""

from keeper.network.verify.deployed import FIRST_KEY, deployed_risks
from keeper.network.verify.founder import key_text
from tests.support.models.clearing import NETWORK


def test_an_unchecked_key_fails_also_without_a_list() -> None:
    rows = {"deployment": "complete", FIRST_KEY: "0x01, made by the 4 first members"}
    assert not list(deployed_risks(rows))
    (risk,) = deployed_risks(rows | {FIRST_KEY: key_text(NETWORK, (1, b""), None)})
    assert "--record" in risk
