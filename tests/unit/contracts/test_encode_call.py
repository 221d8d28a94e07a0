"""Calls of the project's contracts have the bytes that web3 would give them."""

import subprocess
import sys
from importlib.resources import files
from random import Random

import pytest
from eth_abi.abi import encode
from eth_abi.exceptions import DecodingError
from eth_utils.address import to_checksum_address
from web3 import Web3
from web3.providers import BaseProvider

from keeper.chain.web3_contracts import abi_entries_named, checksummed
from keeper.common.abi import calldata
from keeper.contracts import artifact, decode_result, encode_call

CONTRACTS = sorted(
    path.name.removesuffix(".json")
    for path in (files("keeper.contracts") / "artifacts").iterdir()
    if path.is_file()
)
ADDRESS, WORD = b"\xab" * 20, b"\xcd" * 32


def sample(parameter, random):
    """Return a value of an ABI parameter's type. Numbers are often at their bounds."""
    kind = parameter["type"]
    if kind.endswith("]"):
        item, _, size = kind[:-1].rpartition("[")
        return [sample(parameter | {"type": item}, random) for _ in range(int(size or 2))]
    if kind == "tuple":
        return tuple(sample(part, random) for part in parameter["components"])
    if kind == "address":
        raw = random.randbytes(20)
        return random.choice([raw, f"0x{raw.hex()}", to_checksum_address(raw)])
    if kind.startswith("bytes"):
        return random.randbytes(int(kind[5:] or random.randrange(70)))
    if "int" in kind:
        count = 2 ** int(kind.rpartition("int")[2])
        low = 0 if kind.startswith("u") else -count // 2
        return low + random.choice([0, count - 1, random.randrange(count)])
    return {"bool": random.random() < 0.5, "string": "text"}[kind]


def by_web3(name, function, *args):
    abi = abi_entries_named(artifact(name).abi, function)
    contract = Web3(BaseProvider(), middleware=[]).eth.contract(abi=abi)
    return bytes.fromhex(contract.encode_abi(function, checksummed(args))[2:])


@pytest.mark.slow
@pytest.mark.parametrize("name", CONTRACTS)
def test_every_function_and_overload_has_the_bytes_of_web3(name):
    random = Random(name)
    for entry in (entry for entry in artifact(name).abi if entry["type"] == "function"):
        call = name, entry["name"], *(sample(one, random) for one in entry["inputs"])
        assert encode_call(*call) == by_web3(*call), call


def test_a_function_that_only_version_1_has_is_encoded():
    expected = calldata("increase(uint256,bytes32,int256,uint256)", 0, WORD, -5, 0)
    assert encode_call("Perps", "increase", 0, WORD, -5, 0) == expected


@pytest.mark.parametrize(
    "call",
    [
        ("Vault", "deposit_for", ADDRESS, ADDRESS, 5),  # a short word is not padded
        ("Intents", "open", (9, WORD[1:], b"order")),
        ("Vault", "deposit_for", WORD, ADDRESS),
        ("Perps", "reduce", 0, WORD, -1, 0),
    ],
)
def test_a_value_outside_its_type_is_refused(call):
    with pytest.raises(ValueError, match=rf"{call[0]}\.{call[1]} does not accept"):
        encode_call(*call)


def test_fields_that_a_market_of_version_1_lacks_are_zero():
    numbers = tuple(range(1, 7))
    data = encode(("bytes32", "address", *["uint256"] * 6), (WORD, ADDRESS, *numbers))
    (row,) = decode_result("Perps", "market", data)
    assert row[:8] == (WORD, "0x" + ADDRESS.hex(), *numbers)
    assert set(row[8:]) == {0}
    with pytest.raises(DecodingError):
        decode_result("Perps", "market", b"")


@pytest.mark.slow
def test_importing_the_client_does_not_import_web3():
    code = "import sys, keeper.trader; sys.exit('web3' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
