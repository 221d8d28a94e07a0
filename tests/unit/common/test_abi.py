"""Calldata is encoded from a signature, and an output of the wrong size is refused."""

import pytest
from eth_abi.abi import encode

from keeper.common.abi import calldata, decode_output
from keeper.common.hashing import keccak

TOKEN = b"\x05" * 20


def test_signatures_keep_tuples_whole() -> None:
    data = calldata("f((address,uint24),bytes32[])", (TOKEN, 5), [b"\1" * 32])
    assert data[:4] == keccak(b"f((address,uint24),bytes32[])")[:4]
    assert data[4:] == encode(["(address,uint24)", "bytes32[]"], [(TOKEN, 5), [b"\1" * 32]])
    assert calldata("g()") == keccak(b"g()")[:4]


def test_an_output_of_the_wrong_size_is_refused() -> None:
    with pytest.raises(ValueError, match="3 bytes"):
        decode_output(("uint256",), b"abc")
