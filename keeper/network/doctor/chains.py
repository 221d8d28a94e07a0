"""`keeper doctor`: the checks that a network adds to each chain."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from keeper.network.doctor.contracts import check_contracts, read_contract
from keeper.network.doctor.key_share import check_key_share
from keeper.node.doctor.finding import EndpointCall, Finding, RpcCall, can_start
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec, NetworkSpec


@dataclass(frozen=True, slots=True)
class NetworkChainChecks:
    """The `NetworkChecks` of one network."""

    spec: NetworkSpec
    settings: Config

    async def daemons(self, chain: ChainSpec, urls: Sequence[str], rpc: RpcCall) -> list[Finding]:
        """Check the daemons of a Bitcoin-family chain."""
        from keeper.network.doctor.bitcoin import check_daemons  # loaded only for UTXO chains

        return await check_daemons(chain, urls, rpc)

    async def contracts(
        self,
        chain: ChainSpec,
        url: str,
        head: dict[str, Any],
        keys: Keys | None,
        call: EndpointCall,
    ) -> list[Finding]:
        """Check the network's contracts through the endpoint at `url`."""
        operator = None if keys is None else keys.address
        findings = await check_contracts(self.spec, chain, head, operator, call)
        has_code = can_start(row for row in findings if row.check == f"chain_{chain.id}_contracts")
        if keys is not None and chain.id == self.spec.hub and has_code:
            read = partial(read_contract, call)
            findings += await check_key_share(self.settings, keys, chain, read)
        return findings
