"""`keeper doctor`: the checks that a network adds for each chain and for the stored state."""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from keeper.network.doctor.contracts import check_contracts, read_contract
from keeper.network.doctor.key_share import check_key_share
from keeper.node.doctor.finding import EndpointCall, Finding, RpcCall, can_start, failure
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.archive import Archive
from keeper.snapshot.state import OutdatedError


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


def check_stored_state(database: Path) -> list[Finding]:
    """Return a failure if a later release has derived the newest state."""
    try:
        with closing(Store(database, read_only=True)) as store:
            Archive(store).newest_state()
    except OutdatedError as error:
        return [failure("release", error.what, error.remedy)]
    except StoreError:
        pass  # there is no state yet, or the check of the database names the damage
    return []
