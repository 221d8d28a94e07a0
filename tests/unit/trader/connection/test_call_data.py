"""The client encodes and decodes every function of every contract exactly as web3 does."""

import subprocess
import sys
from decimal import Decimal
from enum import IntEnum
from importlib.resources import files
from random import Random

import pytest
from eth_abi.abi import encode
from eth_utils.address import to_checksum_address

from keeper.chain import web3_contracts
from keeper.contracts import abi_type, artifact, decode_result
from keeper.trader.connection.call_data import call_data

CONTRACTS = sorted(
    path.name.removesuffix(".json")
    for path in (files("keeper.contracts") / "artifacts").iterdir()
    if path.is_file()
)
ADDRESS, WORD = b"\xab" * 20, b"\xcd" * 32
HEX = ADDRESS.hex()
UNUSUAL = (
    *(-1, 0, 1, 2**255, 2**256, -(2**255) - 1, True, 1.0, Decimal(1), IntEnum("Side", "LONG").LONG),
    *(b"", ADDRESS[1:], ADDRESS, WORD[1:], WORD, WORD + b"\0", bytearray(ADDRESS), bytearray(WORD)),
    *(HEX, f"0x{HEX}", f"0X{HEX}", f"0xAB{HEX[2:]}", f"0x{HEX[1:]}", f"0x{WORD.hex()}", "1", ""),
    *(None, (), (9, WORD), [9, WORD, b""], (9, WORD[1:], b""), (-1, WORD, b""), (9, WORD, "0x01")),
)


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


def outcome(function, *args):
    try:
        return function(*args)
    except Exception as error:  # noqa: BLE001  both encoders must raise the same error
        return type(error), str(error)


@pytest.mark.parametrize("name", CONTRACTS)
def test_every_function_has_the_bytes_and_results_of_web3(name):
    random = Random(name)
    for entry in (entry for entry in artifact(name).abi if entry["type"] == "function"):
        for _ in range(3):
            call = name, entry["name"], *(sample(one, random) for one in entry["inputs"])
            assert call_data(*call) == web3_contracts.call_data(*call), call
        outputs = entry["outputs"]
        data = encode([*map(abi_type, outputs)], [sample(one, random) for one in outputs])
        for returned in (data, data[:-1], b"", b"\xff" * len(data)):
            result = name, entry["name"], returned
            by_web3 = outcome(web3_contracts.decode_call_result, *result)
            assert outcome(decode_result, *result) == by_web3, result


@pytest.mark.parametrize(
    "call",
    [
        ("Vault", "deposit_for", WORD, ADDRESS, 5),
        ("Perps", "order", 0, WORD, -5, False, 0),
        ("Perps", "increase", 0, WORD, -5, 0),  # only generation 1 has it
        ("Intents", "open", (9, WORD, b"order")),
    ],
    ids=lambda call: call[1],
)
def test_unusual_arguments_get_the_bytes_or_the_error_of_web3(call):
    calls = [call[:-1], (*call, 0), (call[0], "absent", *call[2:])]
    calls += [(*call[:at], odd, *call[at + 1 :]) for at in range(2, len(call)) for odd in UNUSUAL]
    for changed in calls:
        assert outcome(call_data, *changed) == outcome(web3_contracts.call_data, *changed), changed


def test_a_short_word_is_refused_and_not_padded():
    with pytest.raises(ValueError, match=r"Vault\.deposit_for does not accept"):
        call_data("Vault", "deposit_for", ADDRESS, ADDRESS, 5)


@pytest.mark.slow
def test_ordinary_arguments_do_not_load_web3():
    code = f"""
import sys
from keeper.trader.connection.call_data import call_data
call_data("Vault", "request_withdraw", 0, {ADDRESS!r}, 5, "0x{HEX}")
call_data("Perps", "order", 0, {WORD!r}, -5, True, 0)
call_data("Intents", "open", (9, {WORD!r}, b"order"))
sys.exit("web3" in sys.modules)
"""
    subprocess.run([sys.executable, "-c", code], check=True)
