"""Read the committees that a chain's contract accepts, by calls and without any log.

A keeper without an index uses them to admit its first peers, and to verify a checkpoint. An expired
committee is left out, because its members may have withdrawn their bonds.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from eth_abi.exceptions import DecodingError

from keeper.chain.port import Call, Chain
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.committee import FIRST_EPOCH, Epoch
from keeper.settings.network import NetworkSpec
from p2p.types import Member

Seats = Mapping[Epoch, tuple[Member, ...]]
"""Each epoch's members with the peer ids that they have registered today."""


async def read_seats(
    network: NetworkSpec, chains: Mapping[ChainId, Chain], chain: ChainId
) -> Seats:
    """Return a chain's newest epoch, and the previous one during a handover.

    Raises:
        RemoteFault: that chain or the hub cannot be read.
    """

    async def read(where: ChainId, contract: str, calls: Sequence[tuple[Any, ...]]) -> list[Any]:
        address, client = network.chain(where).contract(contract) or b"", chains[where]
        encoded = [Call(address, encode_call(contract, *call)) for call in calls]
        answers = await client.calls(encoded, (await client.head()).ref)
        try:
            return [
                decode_result(contract, call[0], answer.output if answer.ok else b"")[0]
                for call, answer in zip(calls, answers, strict=True)
            ]
        except DecodingError as error:
            detail = f"the contract {contract} gave no valid answer"
            raise RemoteFault(f"chain {where}", Reason.MALFORMED, detail) from error

    (current,) = await read(chain, "Committee", [("current",)])
    seats = {}
    for number in range(max(FIRST_EPOCH, current - 1), current + 1):
        calls = [(name, number) for name in ("is_active", "group_key", "config", "members")]
        is_active, group_key, config, members = await read(chain, "Committee", calls)
        if is_active:
            addresses = tuple(bytes.fromhex(member[2:]) for member in members)
            peers = await read(network.hub, "Bonds", [("peer", member) for member in addresses])
            epoch = Epoch(number, group_key, config, addresses)
            seats[epoch] = tuple(map(Member, addresses, peers, strict=False))
    return seats
