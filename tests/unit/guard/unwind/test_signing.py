"""The facts that go into an unwind order, and the checks of the owner's signatures."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from eth_abi.abi import encode
from eth_account import Account

from keeper.common.abi import decode_output
from keeper.guard.unwind.order import UNLIMITED, SignedOrder, UnwindOrder, helper_of, permit_call
from keeper.guard.unwind.signing import read_signing_inputs
from keeper.transactions.signing.signer import Signer
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.protocols.stub_lenders import (
    CHAIN,
    DOLLAR,
    POOL,
    USDC_TOKEN,
    WAD,
    WETH_TOKEN,
    StubAave,
    StubChain,
)

KEY, OTHER_KEY = b"\x01" * 32, b"\x02" * 32
OWNER = Signer(KEY).address
DEBT = TokenPosition(USDC_TOKEN, "USDC", 6, 15_000 * 10**6, DOLLAR)
HELD = TokenPosition(WETH_TOKEN, "WETH", 18, 10 * WAD, 2_000 * DOLLAR, 800_000)
POSITION = Position(OWNER, CHAIN, 1_066_666, (DEBT,), (HELD,))
ORDER = UnwindOrder(OWNER, WETH_TOKEN, USDC_TOKEN, 1_100_000, 1_300_000, 100, 2**40, 2, 10**12)
SHARE = b"a" + WETH_TOKEN[1:]


async def facts(is_deployed=True, code="0x", allowance=0, collateral=" weth"):
    async def call(method, params):
        assert (method, params[0]) == ("eth_getCode", "0x" + OWNER.hex())
        return code

    chain = StubAave(StubChain()).chain
    chain.endpoints, chain.head_age = SimpleNamespace(call=call), SimpleNamespace(stale="")
    if is_deployed:
        chain.on(helper_of(POOL), "pool()", [POOL])
        chain.on(helper_of(POOL), "nonces(address)", 20)
    chain.on(SHARE, "name()", encode(["string"], ["Aave WETH"]))
    chain.on(SHARE, "nonces(address)", 3)
    chain.on(SHARE, "allowance(address,address)", allowance)
    return await read_signing_inputs(chain, POOL, POSITION, collateral, "USDC")


def sign(typed, key=KEY):
    return bytes(Account.sign_typed_data(key, full_message=typed).signature)


async def test_an_order_has_the_facts_of_the_pools_helper():
    signing = await facts(allowance=7)
    assert signing.helper == helper_of(POOL)
    assert (signing.collateral, signing.debt, signing.a_token) == (HELD, DEBT, SHARE)
    assert (signing.permit_nonce, signing.allowance, signing.order_nonce) == (3, 7, 20)
    permit = signing.permit_data(ORDER)
    assert list(permit["domain"].values()) == ["Aave WETH", "1", CHAIN, "0x" + SHARE.hex()]
    parties = ["0x" + OWNER.hex(), "0x" + signing.helper.hex()]
    assert list(permit["message"].values()) == [*parties, UNLIMITED, 3, ORDER.until]


async def test_an_order_can_be_signed_before_its_helper_is_deployed():
    signing = await facts(is_deployed=False)
    assert (signing.has_helper, signing.helper, signing.order_nonce) == (False, helper_of(POOL), 0)


async def test_a_missing_token_is_named():
    with pytest.raises(ValueError, match="no collateral 'WBTC'; it has WETH"):
        await facts(collateral="WBTC")


async def test_a_hardware_wallets_signatures_are_normalized_for_the_contracts():
    signing = await facts(code="0xef0100" + "11" * 20)  # an EIP-7702 account signs with its key
    order, permit = sign(signing.order_data(ORDER)), sign(signing.permit_data(ORDER))
    signed = signing.signed(
        ORDER, *(signature[:64] + bytes([signature[64] - 27]) for signature in (order, permit))
    )
    assert signed == SignedOrder(ORDER, order, signing.helper, SHARE, permit)
    types = ("address", "address", "uint256", "uint256", "uint8", "bytes32", "bytes32")
    *_, value, until, v, r, s = decode_output(types, permit_call(signed)[4:])
    assert (value, until, r + s + bytes([v])) == (UNLIMITED, ORDER.until, permit)


async def test_a_permit_is_needed_unless_the_helper_has_an_allowance():
    signing = await facts(allowance=1)
    order = sign(signing.order_data(ORDER))
    assert signing.signed(ORDER, order, b"").permit == b""
    with pytest.raises(ValueError, match="no signature of the permit"):
        replace(signing, allowance=0).signed(ORDER, order, b"")
    with pytest.raises(ValueError, match="signed the permit, not its owner"):
        signing.signed(ORDER, order, order)


async def test_only_the_owners_signature_of_exactly_this_order_is_accepted():
    signing = await facts(allowance=1)
    good = sign(signing.order_data(ORDER))
    for signature, error in (
        (sign(signing.order_data(ORDER), OTHER_KEY), "not its owner"),
        (sign(signing.order_data(replace(ORDER, slip_bps=101))), "another order was signed"),
        (good[:64], "65 bytes"),
        (good + b"\x00", "65 bytes"),
        (good[:64] + b"\x1d", "65 bytes"),
        (b"\xff" * 64 + b"\x1b", "malformed"),
    ):
        with pytest.raises(ValueError, match=error):
            signing.signed(ORDER, signature, b"")


async def test_a_contract_wallets_signature_is_kept_as_it_is():
    signing = await facts(code="0x6080")
    for signature in (bytes(65), bytes(2_048)):
        assert signing.signed(ORDER, signature, b"").signature == signature
    with pytest.raises(ValueError, match="more than 2048 bytes"):
        signing.signed(ORDER, bytes(2_049), b"")
    with pytest.raises(ValueError, match="cannot sign a permit"):
        signing.signed(ORDER, bytes(65), bytes(65))
