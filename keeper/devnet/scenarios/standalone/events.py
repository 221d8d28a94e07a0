"""Describe the rescues and liquidations of the scenario `guard` as they appear on its chains.

To unwind is to repay a loan by selling its collateral. CCTP is Circle's USDC bridge.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from keeper.bridges.cctp.lane import MESSAGE_RECEIVED_TOPIC, MESSAGE_SENT_TOPIC
from keeper.common.amounts import truncated_dollars
from keeper.common.hashing import type_hash
from keeper.contracts import topic
from keeper.devnet.contract_harness import Contract
from keeper.venues.aave_v3.calls import LIQUIDATION_CALL

REPAY_TOPIC = type_hash("Repay(address,address,address,uint256,bool)")
UNWOUND_TOPIC = topic("UnwindV2", "Unwound")

Log = dict[str, Any]


async def logs_of(contract: Contract, first_topic: bytes) -> list[Log]:
    """Return all events of one kind that a contract has emitted."""
    query = {"address": contract.address, "topics": ["0x" + first_topic.hex()], "fromBlock": "0x0"}
    logs: list[Log] = await contract.chain.anvil.rpc.call("eth_getLogs", [query])
    return logs


@dataclass
class GuardEvents:
    """The events that concern the guarded account and its twin.

    Args:
        pool: the Aave pool in which both have borrowed USDC.
        unwind_contract: the contract that unwinds the guarded account.
        bridges: the CCTP contract of each chain.
        guarded: the guarded account's address.
        twin: the address of the same position without a guard.
    """

    pool: Contract
    unwind_contract: Contract
    bridges: Sequence[Contract]
    guarded: str
    twin: str
    _described: set[tuple[str, str]] = field(default_factory=set)

    async def describe_new_events(self) -> list[str]:
        """Return a sentence for each event since the last call."""
        sentences = []
        for log, text in await self._all():
            key = log["transactionHash"], log["logIndex"]
            if key not in self._described:
                self._described.add(key)
                sentences.append(text)
        return sentences

    async def _all(self) -> list[tuple[Log, str]]:
        events = []
        for first_topic, text in (
            (MESSAGE_SENT_TOPIC, "the guard sends USDC over the bridge from"),
            (MESSAGE_RECEIVED_TOPIC, "the guard's USDC arrives on"),
        ):
            for bridge in self.bridges:
                sentence = f"{text} chain {bridge.chain.anvil.chain}"
                events += [(log, sentence) for log in await logs_of(bridge, first_topic)]
        # Repayments are read first, so that the unwind of each one is already on the chain.
        repayments = await logs_of(self.pool, REPAY_TOPIC)
        unwinds = {
            log["transactionHash"] for log in await logs_of(self.unwind_contract, UNWOUND_TOPIC)
        }
        for log in repayments:
            if _is_account(log["topics"][2], self.guarded):
                suffix = "by selling collateral" if log["transactionHash"] in unwinds else "of debt"
                events.append((log, f"rescue: the guard repays {_repaid(log)} {suffix}"))
        for log in await logs_of(self.pool, LIQUIDATION_CALL):
            for account, name in ((self.guarded, "guarded account"), (self.twin, "unguarded twin")):
                if _is_account(log["topics"][3], account):
                    events.append((log, f"liquidation: {_repaid(log)} of the {name}'s debt"))
        return events


def _repaid(log: Log) -> str:
    """Return the USDC of a repayment or a liquidation, which is the first word of its data."""
    return truncated_dollars(int(log["data"][:66], 16))


def _is_account(indexed: str, address: str) -> bool:
    return int(indexed, 16) == int(address, 16)
