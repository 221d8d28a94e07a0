"""ERC-7683 orders: locked on the origin, filled on the destination, settled by an attestation."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from eth_abi.abi import encode
from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.cli.wallet import claims
from keeper.common.errors import LocalError
from keeper.common.hashing import abi_hash, keccak, type_hash
from keeper.common.units import ChainId
from keeper.contracts import leaves
from keeper.contracts.order import filled_event
from keeper.network.claims import ClaimKind, KeeperClaim
from keeper.node.wallet_token import WalletToken
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.contracts import (
    EPOCH,
    NETWORK,
    ContractEnv,
    Receipt,
    Reverted,
    account_id,
    build_env,
    hexed,
)
from tests.support.flows.onchain_orders import ESCAPE, Chains, open_order, order, word

GAS = 2_000_000
"""A token that burns its gas leaves a 64th of this, which is enough to record the debt."""
HOSTILE = Path(__file__).parents[1] / "hostile"


@pytest.fixture
def chains(env: ContractEnv) -> Chains:
    """An origin and a destination, a settler each; 1,000 for the user here, the filler there."""
    other = build_env(chain=env.chain + 1)
    other.deploy("DevToken", "Padding", "PAD", 6, alias="Padding")
    for chain, who in ((env, "user"), (other, "filler")):
        chain.deploy("Intents", chain.at["Snapshots"], ESCAPE, [(chain.at["DevToken"], 1)])
        chain.call("DevToken", "mint", chain.actor(who), 1_000)
        chain.call("DevToken", "approve", chain.at["Intents"], 1_000, sender=who)
        chain.actor("filler")
    return env, other


def fill(chains: Chains, order_id: bytes, data: bytes, payee: bytes | None = None) -> Receipt:
    destination = chains[1]
    who = word(destination.actor("filler") if payee is None else payee)
    return destination.call("Intents", "fill", order_id, data, who, sender="filler")


def attest(chains: Chains, name: str, *words: bytes, **place: Any) -> tuple[Any, tuple[bytes, ...]]:
    """Return (seal, proof) by the origin's committee of an event on the destination."""
    origin, destination = chains
    fields = ("orderId", "dataHash", "payee")[: len(words)]
    struct = f"{name}({','.join(f'bytes32 {field}' for field in fields)})"
    event = abi_hash(("bytes32",) * (1 + len(words)), (type_hash(struct), *words))
    where = {"chain": destination.chain, "contract": destination.at["Intents"], **place}
    leaf = leaves.ATTESTATION_LEAF.leaf(
        NETWORK, EPOCH, where["chain"], where["contract"], event_hash=event
    )
    return origin.proven(leaf)


def claim(chains: Chains, order_id: bytes, data: bytes, payee: bytes, **place: Any) -> None:
    proof = attest(chains, "Filled", order_id, keccak(data), word(payee), **place)
    chains[0].call("Intents", "claim", *proof, order_id, payee, gas=GAS)


def token_balance(chain: ContractEnv, who: str) -> int:
    return int(chain.call("DevToken", "balanceOf", chain.actor(who)).value)


def test_an_order_needs_a_listed_token_its_minimum_and_a_near_deadline(chains: Chains) -> None:
    origin = chains[0]
    settler = origin.deploy(
        "Intents", origin.at["Snapshots"], ESCAPE, [(origin.at["DevToken"], 100)]
    )
    origin.call("DevToken", "approve", settler, 1_000, sender="user")
    with origin.reverts("intents: token is not listed"):
        open_order(chains, inputToken=origin.at["Vault"])
    with origin.reverts("intents: input below the minimum"):
        open_order(chains, inputAmount=99)
    _, *terms = order(chains)
    with origin.reverts("intents: deadline too far ahead"):
        origin.call("Intents", "open", (origin.now + 31 * 86_400, *terms), sender="user")
    origin.call("Intents", "open", (origin.now + 30 * 86_400, *terms), sender="user")


def test_no_order_is_filled_so_early_that_keepers_forget_the_fill(chains: Chains) -> None:
    """Keepers would auction such an order, and slash each winner because it cannot fill it."""
    origin, destination = chains
    _, *terms = order(chains)
    unopened = (destination.now + 31 * 86_400 + 1, *terms)
    resolved = origin.call("Intents", "resolve", unopened, sender="user").value
    order_id, data = resolved[4], resolved[7][0][2]
    with destination.reverts("intents: deadline too far ahead"):
        fill(chains, order_id, data)
    destination.mine(1)
    fill(chains, order_id, data)


def test_only_the_attested_rebate_is_taken_from_the_input(chains: Chains) -> None:
    origin, destination = chains
    (order_id, data), filler = open_order(chains), origin.actor("filler")

    def attested(rebate: int) -> tuple[Any, ...]:
        event = filled_event(order_id, keccak(data), word(filler), rebate)
        place = (NETWORK, EPOCH, destination.chain, destination.at["Intents"])
        return *origin.proven(leaves.ATTESTATION_LEAF.leaf(*place, event)), order_id, filler

    for function, *rebate in (("claim",), ("claim_with_rebate", 0), ("claim_with_rebate", 9)):
        with origin.reverts("intents: invalid Merkle proof"):
            origin.call("Intents", function, *attested(8), *rebate)
    with origin.reverts("intents: rebate above the input"):
        origin.call("Intents", "claim_with_rebate", *attested(101), 101)
    origin.call("Intents", "claim_with_rebate", *attested(8), 8)
    assert (token_balance(origin, "filler"), token_balance(origin, "user")) == (92, 908)
    with origin.reverts("intents: order is not open"):
        origin.call("Intents", "claim_with_rebate", *attested(8), 8)


def test_an_order_is_filled_and_its_filler_paid(chains: Chains) -> None:
    origin, destination = chains
    order_id, data = open_order(chains)
    assert token_balance(origin, "user") == 900
    fill(chains, order_id, data)
    assert (token_balance(destination, "recipient"), token_balance(destination, "filler")) == (
        90,
        910,
    )
    claim(chains, order_id, data, origin.actor("filler"))
    assert token_balance(origin, "filler") == 100
    with origin.reverts("intents: order is not open"):
        claim(chains, order_id, data, origin.actor("filler"))
    with destination.reverts("intents: filled already"):
        fill(chains, order_id, data)


def test_resolve_matches_the_event_of_open(chains: Chains) -> None:
    origin, destination = chains
    onchain_order = order(chains)
    resolved = origin.call("Intents", "resolve", onchain_order, sender="user").value
    receipt = origin.call("Intents", "open", onchain_order, sender="user")
    assert origin.events(receipt, "Intents", "Open")[0]["resolvedOrder"] == resolved
    user, chain, _, deadline, _, spent, received, instructions = resolved
    assert (bytes.fromhex(user[2:]), chain, deadline) == (
        origin.actor("user"),
        origin.chain,
        onchain_order[0],
    )
    recipient = word(destination.actor("recipient"))
    token = word(destination.at["DevToken"])
    assert spent == ((token, 90, recipient, destination.chain),)
    assert received == ((word(origin.at["DevToken"]), 100, bytes(32), origin.chain),)
    assert instructions[0][:2] == (destination.chain, word(destination.at["Intents"]))
    # A second identical order has a different ID.
    again = origin.call("Intents", "resolve", onchain_order, sender="user").value
    assert again[4] != resolved[4]


def test_a_fill_with_other_data_neither_blocks_nor_earns(chains: Chains) -> None:
    origin, destination = chains
    order_id, data = open_order(chains)
    thief = word(origin.actor("thief"))
    cheap = encode(
        ("bytes32", "uint256", "bytes32", "bytes32", "uint32"),
        (word(destination.at["DevToken"]), 1, thief, bytes(32), destination.now + 60),
    )
    fill(chains, order_id, cheap, origin.actor("thief"))
    with origin.reverts("intents: invalid Merkle proof"):
        claim(chains, order_id, cheap, origin.actor("thief"))
    fill(chains, order_id, data)
    claim(chains, order_id, data, origin.actor("filler"))


@pytest.mark.slow
def test_a_claim_pays_only_the_payee_that_the_filler_named(chains: Chains) -> None:
    origin = chains[0]
    order_id, data = open_order(chains)
    filler, thief = origin.actor("filler"), origin.actor("thief")
    proof = attest(chains, "Filled", order_id, keccak(data), word(filler))
    with origin.reverts("intents: invalid Merkle proof"):
        origin.call("Intents", "claim", *proof, order_id, thief)
    for place in ({"chain": origin.chain}, {"contract": origin.at["Vault"]}):
        with origin.reverts("intents: invalid Merkle proof"):
            claim(chains, order_id, data, filler, **place)
    origin.call("Intents", "claim", *proof, order_id, filler)


def test_late_fills_are_refused_and_the_user_refunded(chains: Chains) -> None:
    origin, destination = chains
    order_id, data = open_order(chains)
    destination.mine(61)
    with destination.reverts("intents: too late to fill"):
        fill(chains, order_id, data)
    proof = attest(chains, "Unfilled", order_id, keccak(b"other data"))
    with origin.reverts("intents: invalid Merkle proof"):
        origin.call("Intents", "refund", *proof, order_id)
    proof = attest(chains, "Unfilled", order_id, keccak(data))
    origin.call("Intents", "refund", *proof, order_id)
    assert token_balance(origin, "user") == 1_000
    with origin.reverts("intents: order is not open"):
        origin.call("Intents", "refund", *proof, order_id)


def test_the_escape_is_days_after_the_deadline(chains: Chains) -> None:
    origin = chains[0]
    order_id, _ = open_order(chains)
    origin.mine(1, 60 + ESCAPE - 1)
    with origin.reverts("intents: delay not over"):
        origin.call("Intents", "escape", order_id)
    origin.mine(1, 1)
    origin.call("Intents", "escape", order_id)
    assert token_balance(origin, "user") == 1_000


def test_an_order_can_deliver_into_a_margin_account(chains: Chains) -> None:
    destination = chains[1]
    account = account_id(destination.actor("trader"))
    changes = {"recipient": account, "vault": word(destination.at["Vault"])}
    order_id, data = open_order(chains, **changes)
    fill(chains, order_id, data)
    token = destination.at["DevToken"]
    assert destination.call("Vault", "balance_of", account, token).value == 90


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"inputAmount": 0}, "intents: nothing to lock"),
        ({"inputAmount": 1_001}, "token: not approved"),
    ],
)
def test_bad_orders_are_refused(chains: Chains, change: dict[str, Any], reason: str) -> None:
    with chains[0].reverts(reason):
        open_order(chains, **change)


def test_orders_of_another_type_or_past_their_deadline_are_refused(chains: Chains) -> None:
    origin = chains[0]
    deadline, kind, data = order(chains)
    with origin.reverts("intents: wrong order type"):
        origin.call("Intents", "open", (deadline, keccak(b"?"), data), sender="user")
    with origin.reverts("intents: too late to fill"):
        origin.call("Intents", "open", (origin.now, kind, data), sender="user")


def signed_order(chains: Chains, signer: str = "user", **changes: Any) -> tuple[Any, bytes]:
    """Return a GaslessCrossChainOrder and its EIP-712 signature by a wallet's own encoder."""
    origin = chains[0]
    deadline, kind, data = order(chains)
    message = {
        "originSettler": hexed(origin.at["Intents"]),
        "user": hexed(origin.actor("user")),
        "nonce": 7,
        "originChainId": origin.chain,
        "openDeadline": origin.now + 10,
        "fillDeadline": deadline,
        "orderDataType": kind,
        "orderData": data,
        **changes,
    }
    fields = ["address", "address", "uint256", "uint256", "uint32", "uint32", "bytes32", "bytes"]
    typed = [{"name": name, "type": kind} for name, kind in zip(message, fields, strict=True)]
    domain = {
        "name": "Flowkeeper Intents",
        "version": "1",
        "chainId": origin.chain,
        "verifyingContract": hexed(origin.at["Intents"]),
    }
    text = encode_typed_data(domain, {"GaslessCrossChainOrder": typed}, message)
    signed_message = Account.sign_message(text, ContractEnv.key(signer))
    return tuple(message.values()), bytes(signed_message.signature)


def test_anyone_can_open_an_order_that_the_user_signed(chains: Chains) -> None:
    origin = chains[0]
    gasless_order, signature = signed_order(chains)
    resolved = origin.call("Intents", "resolveFor", gasless_order, b"").value
    receipt = origin.call("Intents", "openFor", gasless_order, signature, b"", sender="filler")
    assert origin.events(receipt, "Intents", "Open")[0]["resolvedOrder"] == resolved
    assert token_balance(origin, "user") == 900
    with origin.reverts("intents: nonce used"):
        origin.call("Intents", "openFor", gasless_order, signature, b"", sender="filler")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("signer", "change", "reason"),
    [
        ("thief", {}, "intents: not the user's signature"),
        ("user", {"originChainId": 5}, "intents: wrong origin chain"),
        ("user", {"originSettler": "0x" + "11" * 20}, "intents: wrong settler"),
        ("user", {"openDeadline": 1}, "intents: too late to open"),
    ],
)
def test_orders_a_user_did_not_sign_here_are_refused(
    chains: Chains, signer: str, change: dict[str, Any], reason: str
) -> None:
    gasless_order, signature = signed_order(chains, signer, **change)
    with chains[0].reverts(reason):
        chains[0].call("Intents", "openFor", gasless_order, signature, b"", sender="filler")


def test_a_signed_order_cannot_be_changed(chains: Chains) -> None:
    gasless_order, signature = signed_order(chains)
    longer = (*gasless_order[:5], gasless_order[5] + 1, *gasless_order[6:])
    with chains[0].reverts("intents: not the user's signature"):
        chains[0].call("Intents", "openFor", longer, signature, b"", sender="filler")


@pytest.mark.slow
@pytest.mark.parametrize("how", [0, 1, 2], ids=["reverts", "says no", "burns gas"])
@pytest.mark.usefixtures("py_evm")
def test_a_token_that_rejects_its_receiver_does_not_block_settlement(
    chains: Chains, how: int
) -> None:
    origin, destination = chains
    picky = origin.deploy_source("PickyToken", HOSTILE / "PickyToken.vy")
    origin.deploy("Intents", origin.at["Snapshots"], ESCAPE, [(picky, 1)])
    origin.call("PickyToken", "mint", origin.actor("user"), 200)
    origin.call("PickyToken", "approve", origin.at["Intents"], 200, sender="user")
    filler = origin.actor("filler")
    ids = [open_order(chains, inputToken=picky) for _ in range(2)]
    origin.call("PickyToken", "refuse", filler, how)
    for order_id, data in ids:
        fill(chains, order_id, data)
        claim(chains, order_id, data, filler)
        with origin.reverts("intents: order is not open"):
            claim(chains, order_id, data, filler)
    assert origin.call("Intents", "owed", filler, picky).value == 200
    with origin.reverts("intents: token refused"):
        origin.call("Intents", "collect", filler, picky, gas=GAS)
    origin.call("PickyToken", "refuse", bytes(20), how)
    origin.call("Intents", "collect", filler, picky)
    assert origin.call("PickyToken", "balanceOf", filler).value == 200
    with origin.reverts("intents: nothing owed"):
        origin.call("Intents", "collect", filler, picky)
    assert token_balance(destination, "recipient") == 180


async def test_a_keepers_withdrawal_collects_a_refused_payment(
    chains: Chains, monkeypatch: pytest.MonkeyPatch
) -> None:
    origin, owner = chains[0], b"o" * 20
    keys = Mock(operator=b"k" * 32, signer=Mock(accounts={}))
    filler = role_address(keys.operator, SenderRole.SETTLEMENT)
    picky = origin.deploy_source("PickyToken", HOSTILE / "PickyToken.vy")
    origin.deploy("Intents", origin.at["Snapshots"], ESCAPE, [(picky, 1)])
    origin.call("PickyToken", "mint", origin.actor("user"), 100)
    origin.call("PickyToken", "approve", origin.at["Intents"], 100, sender="user")
    origin.call("PickyToken", "refuse", filler, 0)
    claim(chains, *open_order(chains, inputToken=picky), filler)

    async def send(_chain: int, sender: Any, calls: Any) -> list[Mock]:
        try:
            for call in calls:
                origin.send(call.to, call.data, sender.address)
        except Reverted as error:
            raise LocalError(str(error)) from error
        return [Mock(transaction=b"hash")]

    monkeypatch.setattr(claims, "session_of", lambda _: Mock(send=send))
    token, settler = WalletToken(picky, "PICKY", 0), origin.at["Intents"]
    owed = KeeperClaim(ClaimKind.REFUSED, "guard", ChainId(origin.chain), token, 100, "", settler)
    assert "token refused" in (await claims.collect(Mock(), keys, owed, owner))["error"]
    origin.call("PickyToken", "refuse", bytes(20), 0)
    assert (await claims.collect(Mock(), keys, owed, owner))["amount"] == "100"
    assert origin.call("PickyToken", "balanceOf", owner).value == 100
