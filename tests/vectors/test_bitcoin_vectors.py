"""BIP341's published vectors, and difficulty vectors from the Bitcoin and Litecoin test suites."""

import json
from dataclasses import replace
from typing import Any

import pytest

from keeper.chain.bitcoin.blocks import read_block
from keeper.chain.bitcoin.encoding import Reader, address, compact_size, locking_script
from keeper.chain.bitcoin.headers import BitcoinHeader, bits_of, retarget
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.transactions import BitcoinOutput, read_transaction
from keeper.chain.bitcoin.vault import leaf_hash, tap_tweak
from p2p.frost.group import SECP256K1_GROUP
from p2p.frost.suite import TAPROOT_SUITE
from p2p.frost.tweak import tweaked_key
from tests.support.shared_data import shared_path

BITCOIN, LITECOIN = NETWORKS["bitcoin"], NETWORKS["litecoin"]


def vectors() -> dict[str, Any]:
    path = shared_path("vectors/bitcoin") / "bip341-wallet-test-vectors.json"
    return json.loads(path.read_text())


def test_taproot_outputs_and_addresses() -> None:
    for case in vectors()["scriptPubKey"]:
        inputs, tree = case["given"], case["given"]["scriptTree"]
        root = case["intermediary"]["merkleRoot"] or ""
        if isinstance(tree, dict) and tree["leafVersion"] == 192:
            assert leaf_hash(bytes.fromhex(tree["script"])).hex() == root
        inner = bytes.fromhex(inputs["internalPubkey"])
        tweak = tap_tweak(inner, bytes.fromhex(root))
        assert tweak == int(case["intermediary"]["tweak"], 16)
        output = tweaked_key(TAPROOT_SUITE, SECP256K1_GROUP.decode(b"\x02" + inner), (tweak,)).raw[
            1:
        ]
        assert output.hex() == case["intermediary"]["tweakedPubkey"]
        locking = bytes.fromhex(case["expected"]["scriptPubKey"])
        assert address(BITCOIN, locking) == case["expected"]["bip350Address"]
        assert locking_script(BITCOIN, case["expected"]["bip350Address"]) == locking


def test_taproot_sighashes() -> None:
    (case,) = vectors()["keyPathSpending"]
    transaction, *_ = read_transaction(Reader(bytes.fromhex(case["given"]["rawUnsignedTx"])))
    spent = [
        BitcoinOutput(utxo["amountSats"], bytes.fromhex(utxo["scriptPubKey"]))
        for utxo in case["given"]["utxosSpent"]
    ]
    sighashes = transaction.sighashes(spent)
    checked = 0
    for spending in case["inputSpending"]:
        if spending["given"]["hashType"] == 0:
            at = spending["given"]["txinIndex"]
            assert sighashes[at].hex() == spending["intermediary"]["sigHash"]
            checked += 1
    assert checked
    signed, *_ = read_transaction(Reader(bytes.fromhex(case["auxiliary"]["fullySignedTx"])))
    assert signed.encode().hex() == case["auxiliary"]["fullySignedTx"]
    assert signed.txid != transaction.txid  # one input is legacy, and the txid covers its script


@pytest.mark.parametrize(
    ("network", "before", "first_s", "last_s", "after"),
    [
        (BITCOIN, 0x1D00FFFF, 1261130161, 1262152739, 0x1D00D86A),
        (BITCOIN, 0x1D00FFFF, 1231006505, 1233061996, 0x1D00FFFF),
        (BITCOIN, 0x1C05A3F4, 1279008237, 1279297671, 0x1C0168FD),
        (BITCOIN, 0x1C387F6F, 1263163443, 1269211443, 0x1D00E1FD),
        (LITECOIN, 0x1C0AC141, 1358118740, 1358378777, 0x1C093F8D),
        (LITECOIN, 0x1E0FFFF0, 1317972665, 1318480354, 0x1E0FFFFF),
        (LITECOIN, 0x1B075CF1, 1401682934, 1401757934, 0x1B01D73C),
        (LITECOIN, 0x1B015318, 1463690315, 1464900315, 0x1B054C60),
    ],
)
def test_difficulty_retargeting(
    network: Any, before: int, first_s: int, last_s: int, after: int
) -> None:
    assert retarget(network, before, last_s - first_s) == after


def test_genesis_block_hashes() -> None:
    shown = {name: network.genesis_id[::-1].hex() for name, network in NETWORKS.items()}
    assert shown == {
        "bitcoin": "000000000019d6689c085ae165831e934ff763ae46a2a6c172b3f1b60a8ce26f",
        "bitcoin-regtest": "0f9188f13cb7b2c71f2a335e3a4fc328bf5beb436012afca590b1a11466e2206",
        "bitcoin-signet": "00000008819873e925422c1ff0f99f7cc9bbb232af63a077a480a3633bee1ef6",
        "bitcoin-testnet4": "00000000da84f2bafbbc53dee25a72ae507ff4914b867c565be350b0da8bf043",
        "litecoin": "12a765e31ffd4059bada1e25190f6e98c99d9714d334efa41a195a7e7e04bfe2",
        "litecoin-regtest": "530827f38f93b43ed12af0b3ad25a288dc02ed74d6d7857862df51fc56c416f9",
    }


@pytest.mark.parametrize("network", NETWORKS.values(), ids=NETWORKS)
def test_the_work_limit_is_the_difficulty_of_the_genesis_block(network) -> None:
    assert bits_of(network.pow_limit) >> 8 == BitcoinHeader.of(network.genesis).bits >> 8


@pytest.mark.slow
def test_a_mainnet_block_is_accepted_only_with_its_own_witnesses() -> None:
    raw = shared_path("vectors/bitcoin/mainnet_block_702861.raw").read_bytes()
    header = BitcoinHeader.of(raw[:80])
    block = read_block(BITCOIN, 702_861, header, raw)
    assert block.vsize == 998_201
    transactions = [transaction for _, transaction in block.transactions]
    at = next(at for at, tx in enumerate(transactions) if at and tx.witnesses)
    padded = transactions[at].signed([(*stack, bytes(100)) for stack in transactions[at].witnesses])
    for altered, message in (
        ([replace(tx, witnesses=()) for tx in transactions], "witnesses are missing"),
        ([*transactions[:at], padded, *transactions[at + 1 :]], "do not match"),
    ):
        body = compact_size(len(altered)) + b"".join(tx.encode() for tx in altered)
        with pytest.raises(ValueError, match=message):
            read_block(BITCOIN, 702_861, header, header.raw + body)
