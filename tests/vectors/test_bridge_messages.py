"""Hyperlane and CCIP messages use the contracts' byte layout, and decoding is strict."""

from dataclasses import fields, replace

import pytest
from eth_abi.abi import decode
from hypothesis import given
from hypothesis import strategies as st

from keeper.bridges.message import (
    EXTRA_ARGS_V1,
    EXTRA_ARGS_V2,
    CcipMessage,
    CcipTokens,
    HyperlaneMessage,
    ccip_extra_args,
    checkpoint_digest,
    decode_ccip,
    decode_ccip_tokens,
    decode_hyperlane,
)
from keeper.common.hashing import keccak, type_hash

WORD = keccak(b"word")
HYPERLANE_HEAD = 77
"""Bytes before the body."""
HYPERLANE = HyperlaneMessage(7, 31_501, WORD, 31_502, keccak(b"to"), b"hello")
CCIP = CcipMessage(
    *(1, 2, 3, 400_000, 200_000, b"\0\0\0\x01", WORD),
    *(WORD, b"\x01" * 20, WORD, b"\x02" * 20),
    data=b"eighteen bytes yes",
)


def test_a_hyperlane_message_is_packed_as_its_library_packs_it() -> None:
    raw = HYPERLANE.encode()
    head = "03" + "00000007" + "00007b0d" + WORD.hex() + "00007b0e" + keccak(b"to").hex()
    assert raw == bytes.fromhex(head) + b"hello"
    assert len(raw) == HYPERLANE_HEAD + 5
    assert HYPERLANE.id == keccak(raw)


def test_a_checkpoint_is_signed_over_domain_root_index_and_message() -> None:
    domain = keccak((31_501).to_bytes(4, "big") + WORD + b"HYPERLANE")
    inner = keccak(domain + keccak(b"root") + bytes(3) + b"\x05" + HYPERLANE.id)
    signed = keccak(b"\x19Ethereum Signed Message:\n32" + inner)
    assert checkpoint_digest(31_501, WORD, keccak(b"root"), 5, HYPERLANE.id) == signed
    assert checkpoint_digest(31_501, WORD, keccak(b"root"), 6, HYPERLANE.id) != signed


def test_an_empty_ccip_message_has_the_codecs_base_size() -> None:
    empty = replace(CCIP, on_ramp=b"", off_ramp=b"", sender=b"", receiver=b"", data=b"")
    assert len(empty.encode()) == 79  # MessageV1Codec's base size
    assert len(CCIP.encode()) == 79 + 32 + 20 + 32 + 20 + 18
    assert CCIP.id == keccak(CCIP.encode())


def test_extra_args_begin_with_the_tag_of_their_name() -> None:
    assert type_hash("CCIP EVMExtraArgsV1")[:4] == EXTRA_ARGS_V1
    assert type_hash("CCIP EVMExtraArgsV2")[:4] == EXTRA_ARGS_V2
    assert decode(("uint256",), ccip_extra_args(9)[4:]) == (9,)
    assert decode(("uint256", "bool"), ccip_extra_args(9, True)[4:]) == (9, True)


small = st.binary(max_size=40)


@given(st.integers(0, 2**32 - 1), st.binary(max_size=200))
def test_a_hyperlane_message_round_trips(nonce: int, body: bytes) -> None:
    message = replace(HYPERLANE, nonce=nonce, body=body)
    assert decode_hyperlane(message.encode()) == message


@given(st.integers(0, 2**64 - 1), small, small, small)
def test_a_ccip_message_round_trips(number: int, data: bytes, blob: bytes, transfer: bytes) -> None:
    message = replace(
        CCIP, number=number, data=data, destination_blob=blob, token_transfer=transfer
    )
    assert decode_ccip(message.encode()) == message
    assert len(fields(message)) == 14


@given(st.integers(min_value=0, max_value=200))
def test_a_truncated_message_is_refused(size: int) -> None:
    with pytest.raises(ValueError, match=r"cut short|version"):
        decode_ccip(CCIP.encode()[:size])
    with pytest.raises(ValueError, match=r"cut short|version"):
        decode_hyperlane(HYPERLANE.encode()[: min(size, HYPERLANE_HEAD - 1)])


def test_malformed_messages_are_refused() -> None:
    with pytest.raises(ValueError, match="after the message"):
        decode_ccip(CCIP.encode() + b"\0")
    for raw in (b"\x02" + CCIP.encode()[1:], b"\x04" + HYPERLANE.encode()[1:]):
        with pytest.raises(ValueError, match="version"):
            decode_ccip(raw)
        with pytest.raises(ValueError, match="version"):
            decode_hyperlane(raw)
    with pytest.raises(ValueError, match="32 bytes"):
        replace(HYPERLANE, sender=b"\x01" * 20).encode()
    with pytest.raises(ValueError, match="verifiers"):
        replace(CCIP, finality=b"").encode()
    with pytest.raises(OverflowError):
        replace(CCIP, sender=bytes(256)).encode()


TOKENS = CcipTokens(5, WORD, keccak(b"token"), b"\x03" * 20, b"\x04" * 20, bytes(31) + b"\x06")


def test_a_ccip_token_transfer_has_the_codecs_layout() -> None:
    empty = CcipTokens(0, b"", b"", b"", b"")
    assert len(empty.encode()) == 39  # MessageV1Codec's base size of a token transfer
    parts = ("01", "00" * 31 + "05", "20", WORD.hex(), "20", keccak(b"token").hex())
    rest = ("14", "03" * 20, "14", "04" * 20, "0020", "00" * 31 + "06")
    assert TOKENS.encode().hex() == "".join((*parts, *rest))


@given(st.integers(0, 2**256 - 1), st.lists(small, min_size=5, max_size=5))
def test_a_ccip_token_transfer_round_trips(amount: int, parts: list[bytes]) -> None:
    tokens = CcipTokens(amount, *parts)
    assert decode_ccip_tokens(tokens.encode()) == tokens


def test_a_malformed_ccip_token_transfer_is_refused() -> None:
    raw = TOKENS.encode()
    for size in range(len(raw)):
        with pytest.raises(ValueError, match="cut short"):
            decode_ccip_tokens(raw[:size])
    with pytest.raises(ValueError, match="bytes after"):
        decode_ccip_tokens(raw + b"\0")
    with pytest.raises(ValueError, match="is not of version 1"):
        decode_ccip_tokens(b"\2" + raw[1:])
    with pytest.raises(OverflowError):
        replace(TOKENS, token=bytes(256)).encode()
