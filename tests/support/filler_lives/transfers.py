"""Read the member's CCTP transfers from the chains' logs."""

from dataclasses import dataclass

from keeper.bridges.cctp.lane import MESSAGE_RECEIVED_TOPIC, MESSAGE_SENT_TOPIC
from keeper.chain.evm.codec import to_hex
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.filler_lives.world import CHAINS, World

_AMOUNT = slice(64 + 148 + 68, 64 + 148 + 100)
"""In the data of `MessageSent`, after the ABI's offset and length and the message's header."""


@dataclass(frozen=True, slots=True)
class Transfer:
    """A burn, and the time of its mint if there is one."""

    destination: ChainId
    amount: int
    burned_at: int
    minted_at: int | None

    def is_final_at(self, moment: float) -> bool:
        return self.minted_at is not None and ETHEREUM_STEPS.final_at(self.minted_at) <= moment


def transfers_of(world: World) -> list[Transfer]:
    """Return all transfers, the oldest first. Only the member uses the bridge."""
    transfers = []
    for origin, destination in (CHAINS, CHAINS[::-1]):
        mints = world.chains[destination].events(world.messenger, MESSAGE_RECEIVED_TOPIC)
        minted_at = {log["topics"][2]: world.chains[destination].time_of(log) for log in mints}
        for log in world.chains[origin].events(world.messenger, MESSAGE_SENT_TOPIC):
            nonce = to_hex(keccak(f"{log['transactionHash']}{log['logIndex']}".encode()))
            amount = int.from_bytes(bytes.fromhex(log["data"][2:])[_AMOUNT])
            transfers.append(
                Transfer(
                    destination, amount, world.chains[origin].time_of(log), minted_at.get(nonce)
                )
            )
    return sorted(transfers, key=lambda transfer: transfer.burned_at)
