"""Addresses of the vault, transactions and signatures, against embit and libsecp256k1."""

import pytest
from coincurve import PrivateKey, PublicKeyXOnly
from embit import script as embit_script
from embit.descriptor import Descriptor
from embit.transaction import Transaction as EmbitTransaction

from keeper.chain.bitcoin.encoding import (
    Reader,
    address,
    locking_script,
    op_return_data,
    op_return_script,
)
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.transactions import (
    BitcoinOutput,
    Input,
    Outpoint,
    Transaction,
    read_transaction,
)
from keeper.chain.bitcoin.vault import EXIT_AFTER, NO_EXIT_KEY, is_key, leaf_hash, vault_address
from p2p.frost.aggregate import Signature, aggregate
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.tweak import tweaked_group, tweaked_share
from tests.support.signing.keys import deal, seeded

BITCOIN = NETWORKS["bitcoin"]
OWNER = PrivateKey(bytes(31) + b"\x07")
OWNER_KEY = OWNER.public_key.format()[1:]


def test_addresses_are_those_of_the_descriptor() -> None:
    draw = seeded("addresses")
    for _ in range(8):
        group, _ = deal(2, 3, seed=draw(8))
        for owner in (OWNER_KEY, NO_EXIT_KEY):
            derived = vault_address(BITCOIN, group.x_only, draw(32), owner)
            theirs = Descriptor.from_string(derived.descriptor)
            assert theirs.script_pubkey().data == derived.locking
            assert theirs.address() == address(BITCOIN, derived.locking)


def test_addresses_are_unique_per_network_key_account_and_owner() -> None:
    group, _ = deal(2, 3)
    other, _ = deal(2, 3, seed=1)
    account = bytes(31) + b"\x01"
    homes = {
        vault_address(network, key.x_only, account_id, owner).locking
        for network in NETWORKS.values()
        for key in (group, other)
        for account_id in (account, bytes(32))
        for owner in (OWNER_KEY, NO_EXIT_KEY)
    }
    assert len(homes) == len(NETWORKS) * 8


def test_addresses_are_parsed_and_invalid_ones_rejected() -> None:
    key_hash = b"\x00\x14" + bytes(range(20))
    text = address(BITCOIN, key_hash)
    assert text == embit_script.Script(key_hash).address()
    assert locking_script(BITCOIN, f" {text.upper()}\n") == key_hash
    for bad, why in (
        (text[:-1] + "q", "mistyped"),
        (text[:6] + "Q" + text[7:], "mix upper and lower case"),
        (address(NETWORKS["litecoin"], key_hash), "not a bitcoin address"),
        ("1BvBMSEYstWetqTFn5Au4m4GFg7xJaNVN2", "not a bitcoin address"),
        ("", "not a bitcoin address"),
        ("bc1", "character|address"),
    ):
        with pytest.raises(ValueError, match=why):
            locking_script(BITCOIN, bad)
    with pytest.raises(ValueError, match="no address"):
        address(BITCOIN, op_return_script(b"hello"))
    assert op_return_data(op_return_script(bytes(72))) == bytes(72)
    assert op_return_data(key_hash) is None


def test_signatures_verify_only_for_their_own_address_at_every_parity() -> None:
    draw, seen = seeded("parities"), set()
    while len(seen) < 8:
        group, shares = deal(2, 3, seed=draw(8))
        derived = vault_address(BITCOIN, group.x_only, draw(32), OWNER_KEY)
        inner = tweaked_group(group, derived.tweaks[:1])
        outer = tweaked_group(group, derived.tweaks)
        assert outer.verifying_key.raw == derived.output
        seen.add(tuple(key.verifying_key.raw[0] for key in (group, inner, outer)))
        message = draw(32)
        signers = [tweaked_share(shares[i], outer, derived.tweaks) for i in (1, 3)]
        nonces = [generate_nonces(share, draw) for share in signers]
        package = SigningPackage(message, sorted_commitments([n.commitments for n in nonces]))
        session = SigningSession(outer, package)
        partial_signatures = [sign(session, *pair) for pair in zip(signers, nonces, strict=True)]
        signature = aggregate(session, {share.identifier: share for share in partial_signatures})
        assert isinstance(signature, Signature)
        assert PublicKeyXOnly(derived.output[1:]).verify(signature.bip340(), message)
        other = vault_address(BITCOIN, group.x_only, draw(32), OWNER_KEY)
        assert not PublicKeyXOnly(other.output[1:]).verify(signature.bip340(), message)
        assert not PublicKeyXOnly(group.x_only).verify(signature.bip340(), message)


def test_transactions_and_sighashes_match_embit() -> None:
    group, _ = deal(2, 3)
    own = vault_address(BITCOIN, group.x_only, bytes(32), OWNER_KEY)
    spent = [BitcoinOutput(70_000, own.locking), BitcoinOutput(5_000, own.locking)]
    inputs = tuple(Input(Outpoint(bytes([at]) * 32, at), EXIT_AFTER) for at in (1, 2))
    transaction = Transaction(
        inputs,
        (BitcoinOutput(60_000, b"\x00\x14" + bytes(20)), BitcoinOutput(0, op_return_script(b"x"))),
    )
    theirs = EmbitTransaction.parse(transaction.encode())
    assert theirs.txid() == transaction.txid[::-1]
    scripts, values = [embit_script.Script(output.locking) for output in spent], [70_000, 5_000]
    for at, digest in enumerate(transaction.sighashes(spent)):
        assert theirs.sighash_taproot(at, scripts, values) == digest
    for at, digest in enumerate(transaction.sighashes(spent, leaf_hash(own.exit))):
        leaf = embit_script.Script(own.exit)
        assert theirs.sighash_taproot(at, scripts, values, ext_flag=1, script=leaf) == digest
    signed = transaction.signed([(bytes(64),), (bytes(64), own.exit, own.control)])
    assert EmbitTransaction.parse(signed.encode()).serialize() == signed.encode()
    assert read_transaction(Reader(signed.encode())) == (
        signed,
        transaction.txid,
        len(transaction.encode()),
    )


def test_only_valid_public_keys_are_accepted() -> None:
    assert is_key(OWNER_KEY)
    assert not is_key(bytes(32))
    assert not is_key(OWNER_KEY[1:])
