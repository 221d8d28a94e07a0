"""Logs proven by the receipts root of a real block with transactions of every type."""

import copy
from pathlib import Path
from typing import Any

import pytest

from keeper.chain.evm import codec, mpt
from keeper.chain.evm.receipts import proven_logs
from keeper.chain.port import Header
from tests.support.chains.chain_ports import ECHO, evm_knobs
from tests.support.timeouts import fail_after

pytestmark = pytest.mark.anvil


async def test_no_endpoint_can_change_invent_or_hide_a_log(anvil_binary: Path) -> None:
    async with evm_knobs(anvil_binary) as at:
        with fail_after(20):
            rpc = at.anvil.rpc
            senders = (await rpc.call("eth_accounts"))[:3]
            priced = {"gasPrice": hex(3 * 10**9)}
            kinds: list[dict[str, Any]] = [priced, {**priced, "accessList": []}, {}]
            for index in range(42):
                sent: dict[str, Any] = {
                    "from": senders[index % 3],
                    "to": codec.to_hex(ECHO),
                    "data": "0x" if index == 7 else codec.to_hex(bytes([index]) * (5 + index)),
                    "gas": hex(100_000),
                    "nonce": hex(index // 3),
                    **kinds[index % 3],
                }
                await rpc.call("eth_sendTransaction", [sent])
            await at.mine()
            header = await at.chain.head()
            receipts = await rpc.call("eth_getBlockReceipts", [codec.to_hex(header.ref.hash)])
            unproven = await at.chain.receipt_logs(header.ref)
        assert {entry["type"] for entry in receipts} == {"0x0", "0x1", "0x2"}
        logs = proven_logs(header, receipts)
        assert len(logs) == 41, "one transaction reverted"
        assert unproven == logs
        for forge in (_change, _invent, _hide, _move, _revive, _renumber):
            forged = copy.deepcopy(receipts)
            forge(forged)
            with pytest.raises(mpt.BadProof):
                proven_logs(header, forged)
        _refuses_nonsense(header, receipts)


def _refuses_nonsense(header: Header, receipts: list[dict[str, Any]]) -> None:
    bad: list[Any] = [None, {}, [{}], [None], [{**receipts[0], "logs": 5}]]
    for nonsense in bad:
        with pytest.raises(ValueError, match=r"."):
            proven_logs(header, nonsense)


def _change(receipts: list[dict[str, Any]]) -> None:
    receipts[3]["logs"][0]["data"] = "0x" + "ff" * 8


def _invent(receipts: list[dict[str, Any]]) -> None:
    receipts[3]["logs"].append(receipts[3]["logs"][0])


def _hide(receipts: list[dict[str, Any]]) -> None:
    receipts[3]["logs"].clear()


def _move(receipts: list[dict[str, Any]]) -> None:
    receipts[3]["logs"][0]["blockHash"] = "0x" + "11" * 32


def _revive(receipts: list[dict[str, Any]]) -> None:
    next(entry for entry in receipts if entry["status"] == "0x0")["status"] = "0x1"


def _renumber(receipts: list[dict[str, Any]]) -> None:
    receipts[3]["logs"][0]["logIndex"] = "0x77"
