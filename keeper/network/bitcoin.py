"""Build the node components for Bitcoin-family (UTXO) chains, in networks that have one."""

from collections.abc import Mapping, Sequence

from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.port import Chain
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.network.components import NodeComponents
from keeper.network.duties.bitcoin_payments import BitcoinPayer, Seat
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
        if spec.ledger  # set only for a UTXO chain
    }


def payer_of(parts: NodeComponents, seats: Sequence[Seat]) -> BitcoinPayer:
    """Return the signer of payments from the UTXOs that this keeper's committees hold.

    Each of `seats` is a committee with this keeper's share of its threshold key.
    """
    chains = {
        chain: watcher.chain
        for chain, watcher in parts.watchers.items()
        if isinstance(watcher.chain, BitcoinChain)
    }
    lock = BitcoinLock(parts.store, parts.home / "keys")  # prevents signing a double spend
    sends = parts.executor.mode is Mode.LIVE
    return BitcoinPayer(
        parts.network, chains, lock, parts.p2p, seats, parts.random_bytes, sends=sends
    )
