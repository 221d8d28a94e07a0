"""Node components for networks with a UTXO chain. Other networks do not import this module."""

from collections.abc import Mapping, Sequence

from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.port import Chain
from keeper.common.store import Store
from keeper.common.units import ChainId
from keeper.node.components import NodeComponents
from keeper.node.duties.bitcoin_payments import BitcoinPayer, Seat
from keeper.settings.network import NetworkSpec
from keeper.transactions.bitcoin_lock import BitcoinLock
from keeper.transactions.request import Mode


def bitcoin_chains(
    network: NetworkSpec, endpoints: Mapping[ChainId, Sequence[str]], store: Store, hub: Chain
) -> dict[ChainId, Chain]:
    """Return the UTXO chains of a network.

    Raises:
        ConfigError: this release does not support one, or its entry in `network.json` is invalid.
    """
    hub_spec = network.chain(network.hub)
    return {
        spec.id: BitcoinChain(spec, endpoints[spec.id], store, hub, hub_spec)
        for spec in network.chains
        if spec.ledger
    }


def payer_of(parts: NodeComponents, seats: Sequence[Seat]) -> BitcoinPayer:
    """Return the payment signer for the UTXO vaults of committees that this keeper was in."""
    chains = {
        chain: watcher.chain
        for chain, watcher in parts.watchers.items()
        if isinstance(watcher.chain, BitcoinChain)
    }
    lock = BitcoinLock(parts.store, parts.home / "keys")
    sends = parts.executor.mode is Mode.LIVE
    return BitcoinPayer(
        parts.network, chains, lock, parts.p2p, seats, parts.random_bytes, sends=sends
    )
