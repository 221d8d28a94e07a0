"""The unilateral exit: descriptor parsing, signing, and validation before anything is sent."""

import pytest
from coincurve import PrivateKey, PublicKeyXOnly

from keeper.chain.bitcoin.exit import MAX_INPUTS, exit_transaction, parse_descriptor
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.transactions import BitcoinOutput, Outpoint
from keeper.chain.bitcoin.vault import leaf_hash, vault_address
from tests.support.bitcoin.model import ACCOUNTS, COIN, KEYS

SECRET = b"\x07" * 32
OWNER = PrivateKey(SECRET).public_key.format()[1:]
HOME = vault_address(NETWORKS["bitcoin"], KEYS[0], ACCOUNTS[0], OWNER)
TO = b"\x00\x14" + b"\x99" * 20


@pytest.mark.parametrize(
    "saved",
    [
        HOME.descriptor,
        f" {HOME.descriptor}\r\n",
        f"'{HOME.descriptor}'",
        f"{HOME.descriptor}#8fhd9pwu",
        HOME.descriptor.replace(",older", ",\n  older").upper(),
    ],
    ids=["clean", "with a line end", "quoted", "with a checksum", "broken, in capitals"],
)
def test_a_descriptor_is_parsed_in_any_common_form(saved: str) -> None:
    parsed = parse_descriptor(saved)
    assert (parsed.locking, parsed.owner) == (HOME.locking, OWNER)


@pytest.mark.parametrize(
    "text",
    ["", "tr(abc)", HOME.descriptor[:-1], HOME.descriptor.replace("older(4209492)", "older(144)")],
)
def test_another_descriptor_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not the descriptor of a deposit address"):
        parse_descriptor(text)


def test_the_exit_is_signed_by_the_owner_on_the_script_path() -> None:
    coins = [(Outpoint(bytes([at]) * 32, at), COIN) for at in range(3)]
    exit_tx = exit_transaction(parse_descriptor(HOME.descriptor), coins, SECRET, TO, 10)
    (paid,) = exit_tx.outputs
    assert 3 * COIN - paid.value == 10 * exit_tx.vsize
    spent = [BitcoinOutput(COIN, HOME.locking)] * 3
    digests = exit_tx.sighashes(spent, leaf_hash(HOME.exit))
    for (signature, script, control), digest in zip(exit_tx.witnesses, digests, strict=True):
        assert (script, control) == (HOME.exit, HOME.control)
        assert PublicKeyXOnly(OWNER).verify(signature, digest)


def test_a_wrong_key_or_unusable_inputs_are_rejected() -> None:
    way, coin = parse_descriptor(HOME.descriptor), (Outpoint(bytes(32), 0), COIN)
    with pytest.raises(ValueError, match="not the owner's key"):
        exit_transaction(way, [coin], b"\x08" * 32, TO, 10)
    with pytest.raises(ValueError, match="the fee would be"):
        exit_transaction(way, [(coin[0], 2_000)], SECRET, TO, 10)
    with pytest.raises(ValueError, match="one transaction can spend 1 to 500 UTXOs"):
        exit_transaction(way, [coin] * (MAX_INPUTS + 1), SECRET, TO, 10)
