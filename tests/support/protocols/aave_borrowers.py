"""Many real Aave borrowers at little cost: each is a proxy contract, and they act in batches."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from keeper.common.hashing import keccak
from keeper.devnet.contract_harness import Contract, ContractHarness
from tests.support.protocols.stand_in_tokens import compiled

BATCH = 80
SOURCE = """
# pragma version 0.4.3
struct Action:
    who: uint256
    to: address
    data: Bytes[164]

interface Member:
    def run(to: address, data: Bytes[164]): nonpayable

members: HashMap[uint256, address]

@external
def run(to: address, data: Bytes[164]):
    ok: bool = raw_call(to, data, revert_on_failure=False)

@external
def act(actions: DynArray[Action, 80]):
    for action: Action in actions:
        if self.members[action.who] == empty(address):
            salt: bytes32 = convert(action.who, bytes32)
            self.members[action.who] = create_minimal_proxy_to(self, salt=salt)
        extcall Member(self.members[action.who]).run(action.to, action.data)
"""
Action = tuple[int, str, bytes]


def action(member: int, contract: Contract, name: str, *args: Any) -> Action:
    """Return a call that `member` makes. If it reverts, the batch continues."""
    return member, contract.address, bytes.fromhex(contract.data(name, *args)[2:])


@dataclass
class Crowd:
    """Numbered accounts."""

    contract: Contract

    @classmethod
    async def deploy(cls, harness: ContractHarness) -> Crowd:
        """Deploy the contract that creates and drives the accounts."""
        return cls(await harness.deploy(*compiled(SOURCE)))

    def address(self, member: int) -> bytes:
        here = self.contract.raw
        head, tail = "602d3d8160093d39f3363d3d373d3d3d363d73", "5af43d82803e903d91602b57fd5bf3"
        code = keccak(bytes.fromhex(head + here.hex() + tail))
        return keccak(b"\xff" + here + member.to_bytes(32) + code)[12:]

    async def act(self, actions: Sequence[Action]) -> None:
        for first in range(0, len(actions), BATCH):
            await self.contract.tx("act", actions[first : first + BATCH])
