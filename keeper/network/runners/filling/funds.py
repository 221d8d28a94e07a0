"""Read a filler's funds, and check that a token would let it deliver an order.

A filler delivers a cross-chain order from its own funds and is repaid on the origin chain. Its bid
for an order is a rebate, which it pays from its margin account.
"""

from collections.abc import Mapping
from functools import partial

from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.abi import balance_of, calldata
from keeper.common.errors import RemoteFault
from keeper.common.legs import LegKind
from keeper.common.units import PPM, ChainId
from keeper.contracts.records.events import WORD_BYTES, address
from keeper.settings.network import NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.snapshot.settlement.deliverable import MAX_AMOUNT, Deliverable
from keeper.snapshot.types import Snapshot

FILLED_ALREADY = "filled already"
"""How the settler's reason for refusing a second fill ends."""

Place = tuple[ChainId, bytes]
"""(chain, asset)."""


async def read_filler_funds(
    network: NetworkSpec,
    chains: Mapping[ChainId, Chain],
    account: bytes,
) -> dict[ChainId, tuple[int, dict[Token, int]]]:
    """Return the number of each chain's head, and an address's tokens there.

    Raises:
        RemoteFault: a chain did not answer.
    """

    async def read(chain: ChainId) -> tuple[int, dict[Token, int]]:
        head, balances = await chains[chain].head(), {}
        for token in network.chain(chain).tokens:
            raw = await chains[chain].call(token.address, balance_of(account), head.ref)
            balances[token] = min(int.from_bytes(raw[:WORD_BYTES], "big"), MAX_AMOUNT)
        return head.ref.number, balances

    return dict(zip(chains, await gather([partial(read, at) for at in chains]), strict=True))


def rebate_funds(
    network: NetworkSpec, parameters: Parameters, snapshot: Snapshot, keeper: bytes
) -> int:
    """Return the µUSD available for rebates: the largest settlement asset balance, at par."""
    assets, settlement = parameters.margin.asset_of, parameters.clearing.settlement_assets
    return max(
        (
            int(leg.size * PPM // 10 ** assets[leg.market].decimals)
            for leg in snapshot.legs.get(network.account(keeper), ())
            if leg.kind is LegKind.COLLATERAL and leg.market in settlement
        ),
        default=0,
    )


async def is_filled(chain: Chain, account: bytes, deliverable: Deliverable) -> bool:
    """Return whether the order has a fill at the head. The settler checks that before the approval.

    Raises:
        RemoteFault: the chain did not answer.
    """
    _, fill = deliverable.calls(account)
    result = await chain.simulate(Call(fill.to, fill.data, account))
    return not result.ok and result.reason.endswith(FILLED_ALREADY)


async def reverts_at(chain: Chain, account: bytes, deliverable: Deliverable, at: BlockRef) -> bool:
    """Return whether an endpoint shows that the order's fill reverts at a block."""
    _, fill = deliverable.calls(account)
    try:
        return not (await chain.simulate(Call(fill.to, fill.data, account), at)).ok
    except RemoteFault:
        return False


async def transfer_refusal(chain: Chain, account: bytes, deliverable: Deliverable) -> str:
    """Return why the token would reject the order's output, or an empty string.

    The fill cannot be simulated before the approval, so this simulates a plain transfer to the
    same receiver. It detects a paused token and a blocked address.

    Raises:
        RemoteFault: the chain did not answer.
    """
    order = deliverable.order  # it names a vault if its output is a margin deposit
    receiver = address(order.vault if any(order.vault) else order.recipient)
    data = calldata("transfer(address,uint256)", receiver, order.output_amount)
    result = await chain.simulate(Call(address(order.output_token), data, account))
    if result.ok and (not result.output or any(result.output)):
        return ""
    return f"the token rejects a transfer to 0x{receiver.hex()}: {result.reason or 'no reason'}"
