"""Encode and strictly decode JSON-RPC values, so that a malformed one is the endpoint's fault.

A block header's hash is recomputed from its fields, so that an endpoint cannot alter any of them.
"""

from collections.abc import Sequence
from itertools import takewhile
from typing import Any

from keeper.chain.evm import mpt, rlp
from keeper.chain.port import AccountProof, BlockRef, Call, Header, Log, OperatorFee, Receipt
from keeper.common.hashing import keccak
from keeper.common.units import PPM, BlockNumber, ChainId, Timestamp, Wei


def quantity(value: Any) -> int:
    """Return the integer of a hex quantity.

    Raises:
        ValueError: it is not a "0x…" string, or exceeds 256 bits.
    """
    if not isinstance(value, str) or not value.startswith("0x") or len(value) > 2 + 64:
        raise ValueError(f"expected a hex quantity, got {value!r:.80}")
    return int(value, 16)


_COUNT_LIMIT = 1 << 63
"""Heights, times and gas must fit into 63 bits, as in the database. Real values always do."""


def count(value: Any) -> int:
    """Return a block's number, time or gas.

    Raises:
        ValueError: it is not a quantity below 2**63.
    """
    number = quantity(value)
    if number >= _COUNT_LIMIT:
        raise ValueError(f"{value} is too large")
    return number


def data(value: Any, length: int | None = None) -> bytes:
    """Return the bytes of hex data, and check their length if one is given.

    Raises:
        ValueError: it is not a "0x…" string of whole bytes, or has the wrong length.
    """
    if not isinstance(value, str) or not value.startswith("0x"):
        raise ValueError(f"expected hex data, got {value!r:.80}")
    raw = bytes.fromhex(value[2:])
    if length is not None and len(raw) != length:
        raise ValueError(f"expected {length} bytes, got {len(raw)}")
    return raw


def to_hex(raw: bytes) -> str:
    """Return 0x-prefixed hex."""
    return "0x" + raw.hex()


_HEADER = (
    ("parentHash", 32), ("sha3Uncles", 32), ("miner", 20), ("stateRoot", 32),
    ("transactionsRoot", 32), ("receiptsRoot", 32), ("logsBloom", 256), ("difficulty", 0),
    ("number", 0), ("gasLimit", 0), ("gasUsed", 0), ("timestamp", 0), ("extraData", None),
    ("mixHash", 32), ("nonce", 8),
)  # fmt: skip
"""(name, length in bytes) of the original fields. 0 means an integer, and None any length."""
_FORKS = (
    ("baseFeePerGas", 0),
    ("withdrawalsRoot", 32),
    ("blobGasUsed", 0), ("excessBlobGas", 0), ("parentBeaconBlockRoot", 32),
    ("requestsHash", 32),
    ("blockAccessListHash", 32), ("slotNumber", 0),
)  # fmt: skip
"""The fields that London, Shanghai, Cancun, Prague and Amsterdam added, one fork per line, in
header order (EIP-1559, 4895, 4844, 4788, 7685, 7928, 7843). The Osaka fork added none."""
_AVALANCHE = (
    ("extDataHash", 32),
    ("baseFeePerGas", 0),
    ("extDataGasUsed", 0), ("blockGasCost", 0),
    ("blobGasUsed", 0), ("excessBlobGas", 0), ("parentBeaconBlockRoot", 32),
    ("timestampMilliseconds", 0), ("minDelayExcess", 0),
    ("targetExponent", 0), ("minPriceExponent", 0),
    ("settledHeight", 0), ("settledGasUnix", 0), ("settledGasNumerator", 0), ("settledExcess", 0),
)  # fmt: skip
"""The fields that follow the original ones on Avalanche's C-Chain, as in avalanchego's
`HeaderSerializable`. The last two lines were checked against block 58,119,344 of its testnet."""
NEWEST_FORK, NEWEST_FIELD = "Amsterdam", _FORKS[-1][0]
"""The newest fork whose headers can be decoded, and the field that identifies them."""


def is_amsterdam(block: dict[str, Any]) -> bool:
    """Return whether a JSON-RPC block follows Amsterdam's rules, by the field of EIP-7928."""
    return bool(block.get("blockAccessListHash"))


def _field(block: dict[str, Any], name: str, length: int | None) -> bytes:
    if length == 0:
        number = quantity(block[name])
        return number.to_bytes((number.bit_length() + 7) // 8, "big")
    return data(block[name], length)


def header_rlp(block: dict[str, Any]) -> bytes:
    """Return the RLP of a block header as JSON-RPC shows it."""
    fields = [_field(block, name, length) for name, length in _HEADER]
    layout = _AVALANCHE if block.get("extDataHash") else _FORKS
    forks = list(takewhile(lambda field: block.get(field[0]), layout))
    if any(block.get(name) for name, _ in layout[len(forks) :]):
        raise ValueError("a later fork's field without an earlier one's")
    return rlp.encode(fields + [_field(block, name, length) for name, length in forks])


def claimed_hash(block: Any) -> bytes:
    """Return the unverified hash field of a JSON-RPC block, or empty bytes."""
    try:
        return data(block["hash"], 32)
    except KeyError, TypeError, ValueError:
        return b""


def header(chain: ChainId, block: Any, *, verify: bool = True) -> Header:
    """Return the header of a JSON-RPC block, by default after verifying its hash.

    Raises:
        ValueError: a field is missing or malformed, or the hash does not match the fields.
    """
    try:
        claimed = data(block["hash"], 32)
        if verify and keccak(header_rlp(block)) != claimed:
            raise ValueError(f"header fields do not hash to {claimed.hex()}")
        # Avalanche executes a block after its header is made, so no bloom can describe its logs.
        bloom = None if block.get("settledHeight") else block.get("logsBloom")
        return Header(
            BlockRef(chain, BlockNumber(count(block["number"])), claimed),
            data(block["parentHash"], 32),
            Timestamp(count(block["timestamp"])),
            data(block["stateRoot"], 32),
            data(block["receiptsRoot"], 32),
            Wei(quantity(block.get("baseFeePerGas") or "0x0")),
            count(block["gasLimit"]),
            count(block["gasUsed"]),
            int.from_bytes(data(bloom, 256)) if bloom else 0,
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"block lacks a field: {error}") from error


def logs(chain: ChainId, entries: Any) -> tuple[Log, ...]:
    """Return logs in the order of the chain.

    Hashes, addresses and topics repeat from log to log; each spelling is decoded once.

    Raises:
        ValueError: malformed, or a log is marked as removed.
    """
    seen: dict[str, bytes] = {}
    blocks: dict[tuple[str, str], BlockRef] = {}

    def fixed(text: Any, length: int) -> bytes:
        raw = seen.get(text)
        if raw is None:
            raw = seen[text] = data(text)
        if len(raw) != length:
            raise ValueError(f"expected {length} bytes, got {len(raw)}")
        return raw

    def decode_log(entry: dict[str, Any]) -> Log:
        if entry.get("removed"):
            raise ValueError("log is marked as removed")
        block_key = entry["blockHash"], entry["blockNumber"]
        block = blocks.get(block_key)
        if block is None:
            number = BlockNumber(count(block_key[1]))
            block = blocks[block_key] = BlockRef(chain, number, fixed(block_key[0], 32))
        return Log(
            block,
            count(entry["logIndex"]),
            fixed(entry["transactionHash"], 32),
            fixed(entry["address"], 20),
            tuple([fixed(topic, 32) for topic in entry["topics"]]),
            data(entry["data"]),
        )

    if not isinstance(entries, list):
        raise ValueError("logs are not a list")
    try:
        decoded = [decode_log(entry) for entry in entries]
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"log lacks a field: {error}") from error
    return tuple(sorted(decoded, key=lambda log: (log.block.number, log.position)))


def receipt(chain: ChainId, entry: Any) -> Receipt:
    """Return one receipt.

    Raises:
        ValueError: malformed.
    """
    try:
        block = BlockRef(
            chain, BlockNumber(count(entry["blockNumber"])), data(entry["blockHash"], 32)
        )
        gas = count(entry["gasUsed"])
        return Receipt(
            data(entry["transactionHash"], 32),
            block,
            quantity(entry["status"]) == 1,
            gas,
            Wei(quantity(entry["effectiveGasPrice"])),
            logs(chain, entry["logs"]),
            Wei(quantity(entry.get("l1Fee") or "0x0") + _operator_fee(entry).wei(gas)),
            min(gas, count(entry.get("gasUsedForL1") or "0x0")),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"receipt lacks a field: {error}") from error


def _operator_fee(entry: dict[str, Any]) -> OperatorFee:
    """Return the terms in an OP stack receipt.

    Under the Isthmus fork, the scalar is in wei per million gas. Under Jovian, whose receipts have
    `daFootprintGasScalar`, it is in 100 wei per gas (specs.optimism.io, "Operator Fee").
    """
    unit = 100 * PPM if entry.get("daFootprintGasScalar") else 1
    constant = quantity(entry.get("operatorFeeConstant") or "0x0")
    return OperatorFee(constant, unit * quantity(entry.get("operatorFeeScalar") or "0x0"))


def account_proof(at: Header, address: bytes, slots: Sequence[int], result: Any) -> AccountProof:
    """Return an `eth_getProof` result, verified against the header's state root.

    Only the proof nodes are used: the account's fields are read from the proven leaf.

    Raises:
        BadProof: the nodes do not lead to the state root.
        ValueError: malformed.
    """
    try:
        nodes = [data(node) for node in result["accountProof"]]
        entries = result["storageProof"]
        if len(entries) != len(slots):
            raise ValueError(f"{len(entries)} storage proofs for {len(slots)} slots")
        slot_nodes = [[data(node) for node in entry["proof"]] for entry in entries]
    except (KeyError, TypeError) as error:
        raise ValueError(f"proof lacks a field: {error}") from error
    nonce, balance, storage, code = mpt.prove_account(at.state_root, address, nodes)
    values = [
        (slot, mpt.prove_slot(storage, slot, proof))
        for slot, proof in zip(slots, slot_nodes, strict=True)
    ]
    return AccountProof(at.ref, address, nonce, Wei(balance), code, storage, tuple(values))


def block_parameter(at: BlockRef) -> dict[str, Any]:
    """Return the EIP-1898 parameter, with which a request fails unless the block is canonical."""
    return {"blockHash": to_hex(at.hash), "requireCanonical": True}


def message(call: Call) -> dict[str, str]:
    """Return the parameter of a call or an estimate."""
    fields = {
        "from": to_hex(call.sender),
        "to": to_hex(call.to),
        "data": to_hex(call.data),
    }
    if call.value:
        fields["value"] = hex(call.value)
    return fields


def execution(call: Call, block: str | dict[str, Any]) -> list[Any]:
    """Return the parameters of `eth_call` and `eth_estimateGas` at a tag, a number or a block hash.

    `call.code` becomes a third parameter, a state override set, which some clients accept only for
    `eth_call` (geth.ethereum.org/docs/interacting-with-geth/rpc/objects).
    """
    params: list[Any] = [message(call), block]
    return [*params, {to_hex(call.to): {"code": to_hex(call.code)}}] if call.code else params


def log_filter(addresses: Sequence[bytes], topics: Sequence[bytes]) -> dict[str, Any]:
    """Return a log filter without its block range."""
    query: dict[str, Any] = {"address": [to_hex(address) for address in addresses]}
    if topics:
        query["topics"] = [[to_hex(topic) for topic in topics]]
    return query
