"""`keeper doctor`: the checks that a network adds to each chain."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from keeper.network.doctor.contracts import check_contracts
from keeper.network.posted_bonds import posted_bonds
from keeper.node.doctor.finding import EndpointCall, Finding, RpcCall
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.transactions.session import read_chain


@dataclass(frozen=True, slots=True)
class NetworkChainChecks:
    """The `NetworkChecks` of one network."""

    spec: NetworkSpec

    async def daemons(self, chain: ChainSpec, urls: Sequence[str], rpc: RpcCall) -> list[Finding]:
        """Check the daemons of a Bitcoin-family chain."""
        from keeper.network.doctor.bitcoin import check_daemons  # loaded only for UTXO chains

        return await check_daemons(chain, urls, rpc)

    async def contracts(
        self,
        chain: ChainSpec,
        url: str,
        head: dict[str, Any],
        operator: bytes | None,
        call: EndpointCall,
    ) -> list[Finding]:
        """Check the network's contracts through the endpoint at `url`."""
        read_bonds = partial(read_chain, (url,), chain.id, partial(posted_bonds, spec=self.spec))
        return await check_contracts(self.spec, chain, head, operator, call, read_bonds)
