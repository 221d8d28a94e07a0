"""Signatures, cancellation and publishing, which all orders share."""

import json
import re
from dataclasses import fields, is_dataclass, replace
from pathlib import Path

import pytest

from keeper.contracts import __file__ as contracts_file
from keeper.guard.orders import calls, reads
from keeper.guard.orders.errors import OrderProblem, problem_of
from keeper.guard.orders.model import (
    ANY_HEALTH,
    MAX_EXECUTORS,
    MAX_SIGNATURE,
    UNLIMITED,
    Funds,
    OrderAction,
    SignedProtectOrder,
    Source,
)
from keeper.guard.orders.typed_data import MAX_TEXT, digest, dumps, loads
from tests.support.guard.order_chain import (
    BYSTANDER,
    CHAIN,
    KEEPER,
    OWNER,
    REMOTE,
    STRANGER,
    OrderChain,
    refused,
    with_terms,
)
from tests.support.guard.orders import sign
from tests.support.protocols.lending import USD

pytestmark = pytest.mark.anvil
AMOUNT = 100 * USD


def test_the_contract_keeps_its_address():
    """Signatures and allowances name this address, and one changed byte of code moves it."""
    assert calls.contract_address().hex() == "6d43fd654f27ddff7ce58eaa5ba7ef67a04463ad"


def send(chain, signed, sender=KEEPER):
    if hasattr(signed.order, "loan"):
        call = calls.protect_call(signed, AMOUNT, deadline=UNLIMITED)
    else:
        call = calls.bridge_call(signed, AMOUNT, count=0, deadline=UNLIMITED, bridge_fee=0)
    return chain.transact(call, sender)


def standing(chain, signed):
    return reads.standing(signed, chain.output(reads.standing_read(signed)), chain.env.now)


def variants(value):
    """Yield copies that differ in one field each, without validating them."""
    if is_dataclass(value):
        for field in fields(value):
            for part in variants(getattr(value, field.name)):
                copy = replace(value)
                object.__setattr__(copy, field.name, part)
                yield copy
    elif isinstance(value, tuple):
        yield (*value, b"\x07" * 20)
    elif isinstance(value, bytes):
        yield bytes([value[0] ^ 1]) + value[1:]
    else:
        yield value + 1


@pytest.fixture(params=["protection", "bridge"])
def order(request, deployment):
    is_bridge = request.param == "bridge"
    return deployment.bridging("hyperliquid") if is_bridge else deployment.protection()


def test_a_wallets_signature_covers_every_field(chain, deployment, order):
    signed = sign(order, deployment.keys[OWNER])
    for changed in variants(order):
        if changed.terms.chain == CHAIN:
            is_of_epoch = changed.terms.epoch == order.terms.epoch
            with refused(OrderProblem.BAD_SIGNATURE if is_of_epoch else OrderProblem.CANCELLED):
                send(chain, replace(signed, order=changed))
    assert reads.used(send(chain, signed)[-1]).digest == digest(order)


def test_a_signature_holds_on_one_chain(deployment, order):
    with refused(OrderProblem.BAD_SIGNATURE):
        send(OrderChain(deployment, REMOTE), sign(order, deployment.keys[OWNER]))


@pytest.mark.parametrize("signature", [b"", bytes(65), b"\x01" * 65, bytes(MAX_SIGNATURE)])
def test_other_signatures_are_refused(chain, deployment, signature):
    signed = SignedProtectOrder(deployment.protection(), signature)
    # The puppet answers every call with nothing, and the precompile 4 echoes it.
    for owner in (chain.owner, chain.at["puppet"], chain.at["usdc"], bytes(19) + b"\4", bytes(20)):
        object.__setattr__(signed.order.terms, "owner", owner)
        assert standing(chain, signed).problem == OrderProblem.BAD_SIGNATURE
        with refused(OrderProblem.BAD_SIGNATURE):
            send(chain, signed)


def test_an_order_without_executors_serves_anyone(chain, deployment):
    order = deployment.protection()
    with refused(OrderProblem.WRONG_EXECUTOR):
        chain.protect(order, AMOUNT, STRANGER)
    assert chain.protect(with_terms(order, executors=()), AMOUNT, STRANGER).amount == AMOUNT


def test_an_order_expires(chain, order):
    chain.env.mine(1, order.terms.until - chain.env.now)
    assert chain.standing(order).problem is None
    chain.env.mine(1, 1)
    assert chain.standing(order).problem == OrderProblem.EXPIRED
    with refused(OrderProblem.EXPIRED):
        send(chain, chain.signed(order))


def test_only_the_owner_presigns_and_cancels(chain, order):
    unsigned, other = SignedProtectOrder(order), with_terms(order, salt=1)
    for call in (calls.presign_call(order), calls.cancel_call(order), calls.revoke_call(CHAIN)):
        chain.transact(call, KEEPER)
    assert standing(chain, unsigned).problem == OrderProblem.BAD_SIGNATURE
    chain.transact(calls.presign_call(order), OWNER)
    send(chain, unsigned)
    chain.transact(calls.cancel_call(order), OWNER)
    chain.transact(calls.presign_call(order), OWNER)
    for signed in (unsigned, chain.signed(order)):
        with refused(OrderProblem.CANCELLED):
            send(chain, signed)
    assert [chain.standing(each).problem for each in (order, other)] == ["cancelled", None]


def test_one_transaction_revokes_all_orders(chain, deployment):
    orders = [deployment.protection(), deployment.bridging("cctp")]
    chain.transact(calls.revoke_call(CHAIN), OWNER)
    epoch = reads.epoch_of(chain.output(reads.epoch_read(chain.owner)))
    for order in orders:
        with refused(OrderProblem.CANCELLED):
            send(chain, chain.signed(order))
        send(chain, chain.signed(with_terms(order, epoch=epoch)))


def test_a_published_order_can_be_read_and_used(chain, deployment):
    signed = chain.signed(with_terms(deployment.protection("vault", "morpho"), executors=()))
    with refused(OrderProblem.BAD_SIGNATURE):
        chain.transact(calls.publish_call(replace(signed, signature=b"")), STRANGER)
    (log,) = chain.transact(calls.publish_call(signed), STRANGER)
    assert reads.published(CHAIN, log) == signed
    send(chain, reads.published(CHAIN, log), STRANGER)
    for foreign in (replace(log, address=chain.owner), replace(log, data=log.data[:-64])):
        assert reads.published(CHAIN, foreign) is None
    assert reads.published(REMOTE, log) is None
    object.__setattr__(signed.order, "action", 9)
    (log,) = chain.transact(calls.publish_call(chain.signed(signed.order)), STRANGER)
    assert reads.published(CHAIN, log) is None


def test_the_largest_order_fits_a_swap(chain, deployment):
    order = with_terms(deployment.protection("weth"), executors=(chain.keeper,) * MAX_EXECUTORS)
    signed = SignedProtectOrder(order, bytes(MAX_SIGNATURE))
    swaps = chain.greedy_swap(order, AMOUNT, chain.owner)
    chain.transact(calls.protect_call(signed, AMOUNT, deadline=UNLIMITED, swaps=swaps), OWNER)


def test_a_saved_order_is_read_back(chain, order):
    signed = chain.signed(with_terms(order, salt=UNLIMITED))
    text = dumps(signed)
    assert loads(text) == loads("\ufeff" + json.dumps(json.loads(text), indent=2)) == signed
    faulty = {
        "not a signed order": ["", "[]", "null", "[" * 20_000, " " * (MAX_TEXT + 1), text[:-9]],
        "'salt' is missing": [text.replace('"salt"', '"pepper"')],
        "invalid literal": [text.replace(str(UNLIMITED), "1.157e77")],
        "salt must be between": [text.replace(str(UNLIMITED), "-1")],
        "another contract": [text.replace(calls.contract_address().hex(), "11" * 20)],
    }
    for message, texts in faulty.items():
        for each in texts:
            with pytest.raises(ValueError, match=message):
                loads(each)


def test_an_order_that_cannot_work_is_not_built(deployment):
    repay, sale = deployment.protection(), deployment.protection("collateral")
    bridge, bystander = deployment.bridging("across"), deployment.accounts[BYSTANDER]
    faulty = {
        "only a sale": lambda: replace(repay, action=OrderAction.CLOSE),
        "only the borrower": lambda: with_terms(sale, owner=bystander),
        "price_pool must not be the zero": lambda: replace(sale, price_pool=bytes(20)),
        "below_ppm must be between": lambda: replace(repay, below_ppm=ANY_HEALTH + 1),
        "at most 4 executors": lambda: with_terms(repay, executors=(bystander,) * 5),
        "share must not be the zero": lambda: Funds(Source.SHARES, bystander),
        "must name its executors": lambda: with_terms(bridge, executors=()),
        "another chain": lambda: replace(bridge, destination=CHAIN),
        "needs CCTP and a hook": lambda: replace(bridge, forwarder=bystander, hook=b"x"),
        "one owner on one chain": lambda: calls.cancel_call(repay, with_terms(repay, chain=REMOTE)),
    }
    for message, build in faulty.items():
        with pytest.raises(ValueError, match=message):
            build()


def test_every_revert_reason_has_a_sentence():
    folder = Path(contracts_file).parent
    names = ("Protect", "funding", "loans", "signed_orders")
    text = "".join((folder / f"{name}.vy").read_text() for name in names)
    reasons = re.findall(r'"((?:protect|loans): (.*))"', text)
    assert reasons
    assert [problem_of(whole) for whole, _ in reasons] == [reason for _, reason in reasons]
