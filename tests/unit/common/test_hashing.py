"""`abi_hash` matches eth-abi on both its fast path and its fallback."""

import pytest
from eth_abi.abi import encode
from eth_abi.exceptions import EncodingError
from hypothesis import given
from hypothesis import strategies as st

from keeper.common.hashing import abi_hash, keccak

bits = st.sampled_from(range(8, 257, 8))
typed = st.one_of(
    bits.flatmap(lambda n: st.tuples(st.just(f"uint{n}"), st.integers(0, 2**n - 1))),
    bits.flatmap(
        lambda n: st.tuples(st.just(f"int{n}"), st.integers(-(2 ** (n - 1)), 2 ** (n - 1) - 1))
    ),
    st.tuples(st.just("bytes32"), st.binary(max_size=32)),
    st.tuples(st.just("address"), st.binary(min_size=20, max_size=20)),
    st.tuples(st.just("bool"), st.booleans()),
    st.tuples(st.just("bytes"), st.binary(max_size=40)),
)


@given(st.lists(typed, max_size=5))
def test_abi_hash_matches_eth_abi(pairs: list[tuple[str, object]]) -> None:
    types, values = [kind for kind, _ in pairs], [value for _, value in pairs]
    assert abi_hash(types, values) == keccak(encode(types, values))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("uint8", 256),
        ("uint64", -1),
        ("uint8", True),
        ("int8", 128),
        ("bytes32", bytes(33)),
        ("address", b"a"),
    ],
)
def test_a_value_that_does_not_fit_is_refused(kind: str, value: object) -> None:
    with pytest.raises(EncodingError):
        abi_hash((kind,), (value,))
    with pytest.raises(EncodingError):
        abi_hash((kind, kind), (value,))
