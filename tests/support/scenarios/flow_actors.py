"""Send the transactions and read the balances of simulated flow participants on a devnet.

    Party ── fund, approve ─▶ pledge ─▶ lock ─▶ (keepers decide) ─▶ anyone pays

They talk to contracts only, never to a keeper. Each step is sent as one batch per chain.

A payer first pledges a deposit, and then locks its amount in the escrow contract (`prepare`).
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import trio

from keeper.common.units import ChainId
from keeper.contracts.records.escrow import Flow
from keeper.devnet.batch_sender import BatchSender, broadcast
from keeper.devnet.cluster import Cluster
from keeper.flows.offers import MakerOffer
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.network.deploy.contract_calls import transaction, view
from keeper.settings.keys import address_of
from keeper.transactions.calls import BatchCall, MinedCall

GAS_LIMIT = 600_000
UNLIMITED_ALLOWANCE = 2**200


@dataclass(frozen=True, slots=True)
class Party:
    """A participant with the same account on every chain."""

    name: str
    secret: bytes

    @property
    def address(self) -> bytes:
        """The party's address, 20 bytes."""
        return address_of(self.secret)


class FlowActors:
    """Acts for parties on a cluster's chains."""

    def __init__(self, cluster: Cluster, parties: Sequence[Party]) -> None:
        self.cluster = cluster
        self.parties = {party.address: party for party in parties}

    def wallet(self, address: bytes, chain: ChainId) -> BatchSender:
        return BatchSender(self.cluster.chains[chain].rpc, chain, self.parties[address].secret)

    def token(self, chain: ChainId) -> bytes:
        return self.cluster.spec.chain(chain).tokens[0].address

    async def send(
        self, sends: Mapping[ChainId, Mapping[bytes, Sequence[BatchCall]]]
    ) -> dict[ChainId, list[MinedCall]]:
        """Send each party's calls, as one batch per chain, on all chains concurrently."""
        mined: dict[ChainId, list[MinedCall]] = {}

        async def on(chain: ChainId, by_sender: Mapping[bytes, Sequence[BatchCall]]) -> None:
            raws: list[str] = []
            for address, calls in by_sender.items():
                raws += await self.wallet(address, chain).sign(calls)
            mined[chain] = await broadcast(self.cluster.chains[chain].rpc, raws)

        async with trio.open_nursery() as nursery:
            for chain, by_sender in sends.items():
                if by_sender:
                    nursery.start_soon(on, chain, by_sender)
        return mined

    async def fund(self, holdings: Mapping[tuple[ChainId, bytes], int]) -> None:
        """Mint tokens for parties, and let every escrow pull them."""
        sends: dict[ChainId, dict[bytes, list[BatchCall]]] = {}
        for (chain, address), amount in sorted(holdings.items()):
            token, escrow = self.token(chain), self.contract(chain, "Escrow")
            sends.setdefault(chain, {})[address] = [
                transaction("DevToken", token, "mint", address, amount, gas=GAS_LIMIT),
                transaction(
                    "DevToken", token, "approve", escrow, UNLIMITED_ALLOWANCE, gas=GAS_LIMIT
                ),
            ]
        await self.send(sends)

    async def pledge_or_lock(
        self, flow: Flow, function: str, address: Iterable[bytes] | None = None
    ) -> dict[ChainId, list[MinedCall]]:
        """Let payers pledge or lock their legs of a flow: all of them, or only some."""
        payers = {leg.payer for leg in flow.legs} if address is None else set(address)
        sends: dict[ChainId, dict[bytes, list[BatchCall]]] = {}
        for index, leg in enumerate(flow.legs):
            if leg.payer in payers:
                batch = sends.setdefault(leg.chain, {}).setdefault(leg.payer, [])
                # `entry` returns the call's arguments: the flow's terms, the leg and its proof.
                batch.append(
                    transaction("Escrow", leg.escrow, function, *flow.entry(index), gas=GAS_LIMIT)
                )
        return await self.send(sends)

    def contract(self, chain: ChainId, name: str) -> bytes:
        address = self.cluster.spec.chain(chain).contract(name)
        assert address is not None, f"chain {chain} has no {name}"
        return address

    async def read_integer(
        self, chain: ChainId, to: bytes, name: str, function: str, *args: object
    ) -> int:
        """Return the integer result of a view function at the head."""
        return int(await view(self.cluster.chains[chain].rpc, name, to, function, *args))

    async def token_balance(self, chain: ChainId, address: bytes) -> int:
        return await self.read_integer(chain, self.token(chain), "DevToken", "balanceOf", address)

    async def stopped(self, offer: MakerOffer) -> bool:
        """Return whether a circuit breaker stops a maker on the origin or the destination chain."""
        # `offer.scope` is the id by which the breaker contract names the maker.
        levels = [
            await self.read_integer(
                chain,
                self.contract(chain, "Breaker"),
                *("Breaker", "level", offer.scope, int(RestrictedAction.WITHDRAW)),
            )
            for chain in (offer.origin, offer.destination)
        ]
        return max(levels) >= BreakerLevel.STOP

    async def outcomes(self, flow: Flow) -> dict[ChainId, int]:
        """Return the flow's outcome at the head of each chain that holds a leg; 0 if undecided."""
        chains = {leg.chain: leg.escrow for leg in flow.legs}
        return {
            chain: await self.read_integer(chain, escrow, "Escrow", "outcome", flow.id)
            for chain, escrow in sorted(chains.items())
        }

    async def now(self) -> int:
        """Return the newest timestamp of any chain."""
        times = []
        for anvil in self.cluster.chains.values():
            block = await anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
            times.append(int(block["timestamp"], 16))
        return max(times)
