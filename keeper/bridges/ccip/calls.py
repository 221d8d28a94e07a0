"""Build the contract calls that send, prove and deliver a message over Chainlink's CCIP 2.0 bridge.

    origin        Router.ccipSend ─▶ OnRamp: CCIPMessageSent(…, encoded MessageV1, …)
    keepers       sign keccak(tag, message id); r‖s of each, in the order of the signers' addresses
    destination   OffRamp.execute(message, verifiers, proofs) ─▶ receiver: Any2EVMMessage
    RMN           isCursed(selector): all messages with that chain are halted

A failed message may be executed again with other proofs. `lane.py` handles the tokens that a
message moves. Contracts: npm @chainlink/contracts-ccip 2.0.0, unmodified.

A selector is CCIP's number for a chain. The on-ramp and off-ramp are its contracts that emit and
deliver messages. The verifier is the contract that checks the signatures of a committee of signers,
and the tag is its version. The RMN (Risk Management Network) halts a chain by cursing it.
"""

from collections.abc import Mapping, Sequence

from keeper.bridges.message import EVM2ANY
from keeper.bridges.port import BridgeCall, BridgeRead, Stage
from keeper.chain.port import Log
from keeper.common.abi import calldata, decode_output
from keeper.common.crypto.ecdsa import CURVE_ORDER
from keeper.common.hashing import keccak, type_hash
from keeper.common.units import ChainId

MESSAGE_SENT = type_hash(
    "CCIPMessageSent(uint64,address,bytes32,address,uint256,bytes,"
    "(address,uint32,uint32,uint256,bytes)[],bytes[])"
)
STATE_CHANGED_TOPIC = type_hash("ExecutionStateChanged(uint64,uint64,bytes32,uint8,bytes)")
STATE_SUCCESS = 2
"""Internal.MessageExecutionState.SUCCESS."""
_SEND_SIGNATURE = f"ccipSend(uint64,{EVM2ANY})"
_FEE_SIGNATURE = f"getFee(uint64,{EVM2ANY})"
_MESSAGE_SENT_TYPES = ("address", "uint256", "bytes")
"""The event fields that are decoded. The later byte lists could be crafted to fill gigabytes."""

Message = tuple[bytes, bytes, Sequence[tuple[bytes, int]], bytes, bytes]
"""EVM2AnyMessage: receiver, data, (token, amount)s, fee token, extraArgs."""


def fee_read(chain: ChainId, router: bytes, selector: int, message: Message) -> BridgeRead:
    """Return the read of a message's fee in its fee token."""
    return BridgeRead.of(chain, router, _FEE_SIGNATURE, selector, message)


def send(chain: ChainId, router: bytes, selector: int, message: Message, fee: int) -> BridgeCall:
    """Return the transaction that sends a message whose fee is paid in the native token."""
    return BridgeCall(chain, router, calldata(_SEND_SIGNATURE, selector, message), fee)


def message_of(on_ramp: bytes, selector: int, log: Log) -> bytes:
    """Return the encoded message that a log of an on-ramp sent to a chain, or nothing.

    The id is recomputed: a log whose message does not match its id is ignored.
    """
    if log.address != on_ramp or len(log.topics) != 4 or log.topics[0] != MESSAGE_SENT:
        return b""
    if int.from_bytes(log.topics[1], "big") != selector:
        return b""
    try:
        raw: bytes = decode_output(_MESSAGE_SENT_TYPES, log.data)[2]
    except ValueError:
        return b""
    return raw if keccak(raw) == log.topics[3] else b""


def signed_digest(tag: bytes, message_id: bytes) -> bytes:
    """Return the digest that a committee signer signs for a message ID."""
    return keccak(tag + message_id)


def committee_proof(tag: bytes, signatures: Mapping[bytes, bytes]) -> bytes:
    """Return the verifier's proof: r‖s of each 65-byte signature, by ascending signer address.

    The verifier assumes v = 27, so a signature with v = 28 becomes the equivalent (r, order − s).
    """
    parts = []
    for signer in sorted(signatures):
        signature = signatures[signer]
        s = int.from_bytes(signature[32:64], "big")
        parts.append(
            signature[:32] + (s if signature[64] == 27 else CURVE_ORDER - s).to_bytes(32, "big")
        )
    body = b"".join(parts)
    return tag + len(body).to_bytes(2, "big") + body


def execute(
    chain: ChainId,
    off_ramp: bytes,
    message: bytes,
    verifiers: Sequence[bytes],
    proofs: Sequence[bytes],
) -> BridgeCall:
    """Return the transaction that delivers a message. Anyone may send it."""
    name = "execute(bytes,address[],bytes[],uint32)"
    gas_limit_override = 0
    data = calldata(name, message, list(verifiers), list(proofs), gas_limit_override)
    return BridgeCall(chain, off_ramp, data)


def state_read(chain: ChainId, off_ramp: bytes, message_id: bytes) -> BridgeRead:
    """Return the read of a message's execution state."""
    return BridgeRead.of(chain, off_ramp, "getExecutionState(bytes32)", message_id)


def stage_of(answer: bytes) -> Stage:
    """Return ARRIVED once the message was executed; a failed message may be executed again."""
    try:
        done = decode_output(("uint8",), answer)[0] == STATE_SUCCESS
    except ValueError:
        return Stage.SENT
    return Stage.ARRIVED if done else Stage.SENT


def cursed_read(chain: ChainId, rmn: bytes, selector: int) -> BridgeRead:
    """Return the read of whether messages to and from the chain `selector` are halted."""
    subject = selector.to_bytes(16, "big")
    return BridgeRead.of(chain, rmn, "isCursed(bytes16)", subject)
