"""CCTP, Across and public Hyperlane lanes: sending, recognising and proving transfers."""

import tomllib
from typing import Any

import pytest
from eth_abi.abi import decode, encode

from keeper.bridges.across.lane import DEPOSITED, Across
from keeper.bridges.cctp.lane import MESSAGE_SENT_TOPIC, Cctp
from keeper.bridges.cctp.message import decode as burn_of
from keeper.bridges.port import AttestedBridge, CallingBridge, Crossing, LaneTerms, Stage
from keeper.bridges.settings import bridges_of
from keeper.chain.port import BlockRef, Log
from keeper.common.errors import ConfigError
from keeper.common.units import BlockNumber, ChainId, symbol
from keeper.settings.parameters import BridgeClass

ONE, TEN = ChainId(1), ChainId(10)
OUT = Crossing(ONE, TEN, symbol("USDC"))
BLOCK = BlockRef(ONE, BlockNumber(5), bytes(32))
ME = b"\x77" * 20


def at(number: int) -> str:
    return "0x" + f"{number:02x}" * 20


SECTIONS = f"""
[cctp]
kind = "cctp"
asset = "USDC"
fee_ppm = 200
service = "http://127.0.0.1:9/"
p95_s = 30
[cctp.chains.1]
domain = 0
messenger = "{at(1)}"
transmitter = "{at(2)}"
token = "{at(3)}"
[cctp.chains.10]
domain = 2
messenger = "{at(4)}"
transmitter = "{at(5)}"
token = "{at(6)}"
[across]
kind = "across"
asset = "USDC"
fee_ppm = 1000
fee_fixed = 50
p95_s = 30
[across.chains.1]
pool = "{at(0x11)}"
token = "{at(3)}"
[across.chains.10]
pool = "{at(0x12)}"
token = "{at(6)}"
handler = "{at(0x13)}"
"""


def sections() -> dict[str, Any]:
    return tomllib.loads(SECTIONS)


def lanes() -> tuple[Across, Cctp]:
    across, cctp = bridges_of(sections(), bytes(32), "keeper.toml")
    assert isinstance(across, Across)
    assert isinstance(cctp, Cctp)
    return across, cctp


def word(text: str) -> bytes:
    return bytes.fromhex(text[2:]).rjust(32, b"\0")


def burn_message(amount: int = 1000, recipient: bytes = ME, **changes: bytes) -> bytes:
    """Return a message as the chain logs it."""
    fields = {
        "version": (1).to_bytes(4, "big"), "source": (0).to_bytes(4, "big"),
        "destination": (2).to_bytes(4, "big"), "nonce": bytes(32), "sender": word(at(1)),
        "recipient": word(at(4)), "caller": bytes(32), "least": (1000).to_bytes(4, "big"),
        "reached": bytes(4), "body": (1).to_bytes(4, "big"), "token": word(at(3)),
        "to": recipient.rjust(32, b"\0"), "amount": amount.to_bytes(32, "big"),
        "who": ME.rjust(32, b"\0"), "most": (2).to_bytes(32, "big"), "fee": bytes(32),
        "expiry": bytes(32),
    }  # fmt: skip
    return b"".join((fields | changes).values())


def message_log(raw: bytes, position: int = 0) -> Log:
    transmitter = bytes.fromhex(at(2)[2:])
    return Log(
        BLOCK, position, b"\x99" * 32, transmitter, (MESSAGE_SENT_TOPIC,), encode(["bytes"], [raw])
    )


def test_a_burn_is_found_proven_and_delivered() -> None:
    _, lane = lanes()
    assert isinstance(lane, AttestedBridge)
    raw = burn_message()
    first, second = lane.sent(OUT, [message_log(raw), message_log(raw, 1)])
    assert first.id != second.id, "two equal burns are two transfers"
    assert (first.amount, first.recipient, lane.arrival_reads(first)) == (998, ME, ())
    assert (
        lane.proof_url(first) == f"http://127.0.0.1:9/v2/messages/0?transactionHash=0x{'99' * 32}"
    )
    nonce, seal = b"\x42" * 32, b"\x01" * 65
    attested = burn_message(
        nonce=nonce, reached=(1000).to_bytes(4, "big"), fee=(1).to_bytes(32, "big")
    )
    row = {"message": "0x" + attested.hex(), "attestation": "0x" + seal.hex(), "status": "complete"}
    for wrong in (
        None, {}, {"messages": 7}, {"messages": [None]},
        {"messages": [row | {"status": "pending"}]},
        {"messages": [row | {"attestation": "PENDING"}]},
        {"messages": [row | {"attestation": "0x"}]},
        {"messages": [row | {"message": "0x" + burn_message(2000, nonce=nonce).hex()}]},
        {"messages": [row | {"message": "0x" + burn_message(recipient=b"\x66" * 20,
        nonce=nonce).hex()}]},
    ):  # fmt: skip
        assert lane.proven(first, wrong) is None
    proven = lane.proven(first, {"messages": [row]})
    assert proven is not None
    (read,) = lane.arrival_reads(proven)
    assert read.call.data[4:] == nonce
    assert lane.stage(proven, [bytes(32)]) is Stage.READY
    assert lane.stage(proven, [b"\x01".rjust(32, b"\0")]) is Stage.ARRIVED
    send = lane.delivery_call(proven)
    assert (send.chain, "0x" + send.to.hex()) == (TEN, at(5))
    assert decode(["bytes", "bytes"], send.data[4:]) == (attested, seal)
    assert burn_of(attested).fee == 1
    assert lane.renewal_url(proven, "execution reverted: Nonce already used") == ""
    assert (
        lane.renewal_url(proven, "execution reverted: Message expired and must be re-signed")
        == f"http://127.0.0.1:9/v2/reattest/0x{nonce.hex()}"
    )


@pytest.mark.parametrize(
    "raw",
    [b"", burn_message()[:-1], burn_message(version=bytes(4)), burn_message(sender=word(at(9))),
     burn_message(token=word(at(9))), burn_message(destination=(3).to_bytes(4, "big"))],
)  # fmt: skip
def test_only_a_burn_of_this_token_is_recognised(raw: bytes) -> None:
    _, lane = lanes()
    assert lane.sent(OUT, [message_log(raw)]) == ()


def test_a_deposit_states_its_output_amount_and_uses_the_handler_for_calls() -> None:
    lane, _ = lanes()
    assert isinstance(lane, CallingBridge)
    no, yes, six_hours = (number.to_bytes(32, "big") for number in (0, 1, 21_600))
    terms = lane.quoted(OUT, [no, six_hours, no, no])
    assert terms == LaneTerms(fee_fixed=50, fee_ppm=1000)
    assert lane.quoted(OUT, [yes, six_hours, no, no]).fault == "deposits are paused"
    assert "at most 60 s" in lane.quoted(OUT, [no, (60).to_bytes(32, "big"), no, no]).fault
    assert lane.quoted(OUT, [b""] * 4).fault
    _, deposit = lane.sends(OUT, 10_000, ME, ME, terms)
    kinds = ["bytes32"] * 4 + ["uint256"] * 3 + ["bytes32", "uint32", "uint32", "bytes"]
    sent = decode(kinds, deposit.data[4:])
    assert sent[4:7] == (10_000, 9_940, 10)
    _, calls = lane.sends_calls(OUT, 10_000, ME, terms, [(b"\x01" * 20, b"repay")])
    assert decode(kinds, calls.data[4:])[1] == word(at(0x13))


def test_a_deposit_is_filled_or_refunded() -> None:
    lane, _ = lanes()
    kinds = ["bytes32"] * 2 + ["uint256"] * 2 + ["uint32"] * 3 + ["bytes32"] * 2 + ["bytes"]
    me = ME.rjust(32, b"\0")
    data = encode(kinds, [word(at(3)), word(at(6)), 10_000, 9_940, 0, 100, 0, me, bytes(32), b""])
    topics = (DEPOSITED, (10).to_bytes(32, "big"), (7).to_bytes(32, "big"), me)
    log = Log(BLOCK, 0, b"\x99" * 32, bytes.fromhex(at(0x11)[2:]), topics, data)
    (transfer,) = lane.sent(OUT, [log])
    assert (transfer.amount, transfer.recipient) == (9_940, ME)

    def stage(status: int, now: int) -> Stage:
        return lane.stage(transfer, [status.to_bytes(32, "big"), now.to_bytes(32, "big")])

    assert stage(0, 100) is Stage.SENT
    assert stage(2, 101) is Stage.ARRIVED
    assert stage(0, 101) is Stage.RETURNED
    assert lane.stage(transfer, [b"", b""]) is Stage.SENT


def abi_reply(kinds: str, *values: object) -> bytes:
    return encode(kinds.split(), values)


def test_a_public_warp_route_has_the_configured_security_class() -> None:
    rows = {name: {"domain": name, "router": at(name), "mailbox": at(9)} for name in (1, 10)}
    row = {"kind": "hyperlane", "asset": "USDC", "security": "Multisig", "p95_s": 120}
    ends = {str(name): body | {"token": at(name + 100)} for name, body in rows.items()}
    (lane,) = bridges_of({"warp": row | {"chains": ends}}, bytes(32), "keeper.toml")
    assert lane.security is BridgeClass.MULTISIG
    assert lane.verifier != bytes(32)
    quotes = [(at(0), 5), (at(101), 10**9), (at(101), 10**6)]
    sound = [
        abi_reply("uint256", 5), word(at(10)), word(at(1)), word(at(77)),
        abi_reply("(address,uint256)[]", quotes), abi_reply("uint256", 10**12), word(at(101)),
        word(at(110)), *[b""] * 6,
    ]  # fmt: skip
    for place in range(8, 14):
        for scale in (1, 10**12):
            scaled = [*sound[:place], abi_reply("uint256", scale), *sound[place + 1 :]]
            assert ("scales amounts" in lane.quoted(OUT, scaled).fault) == (scale != 1)
    terms = lane.quoted(OUT, sound)
    assert (terms.value, terms.fee_ppm, terms.capacity, terms.fault) == (5, 1000, 10**12, "")
    allow, send = lane.sends(OUT, 10**6, ME, ME, terms)
    assert int.from_bytes(allow.data[-32:], "big") == 10**6
    assert int.from_bytes(send.data[-32:], "big") == 999_000
    older = [*sound[:4], b"", *sound[5:]]
    assert lane.quoted(OUT, older).fee_ppm == 0
    assert lane.quoted(OUT, [sound[0], word(at(7)), *sound[2:]]).fault
    with pytest.raises(ConfigError, match="security is one of"):
        bridges_of({"warp": row | {"security": "good", "chains": ends}}, bytes(32), "keeper.toml")


@pytest.mark.parametrize(
    ("name", "change", "said"),
    [
        ("cctp", {"service": "iris"}, "is not an http address"),
        ("cctp", {"fee_ppm": 1_000_000}, "fee_ppm: at most 999999"),
        ("cctp", {"chains": {}}, "at least two chains"),
        ("across", {"fee": 1}, "unknown key 'fee'"),
        ("across", {"kind": "acros"}, "is not hyperlane, ccip, across or cctp"),
    ],
)
def test_invalid_sections_are_rejected(name: str, change: dict[str, Any], said: str) -> None:
    tables = sections()
    tables[name] |= change
    with pytest.raises(ConfigError, match=said):
        bridges_of(tables, bytes(32), "keeper.toml")
