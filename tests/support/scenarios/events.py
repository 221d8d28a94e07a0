"""Read the logs of a devnet's chains."""

from keeper.common.units import ChainId
from keeper.devnet.cluster import Cluster
from keeper.devnet.results import ChainFacts, read_events


async def read_all_events(cluster: Cluster) -> dict[ChainId, ChainFacts]:
    """Read only the logs and the account table of every chain of a cluster."""
    return {
        spec.id: await read_events(cluster.chains[spec.id].rpc, spec) for spec in cluster.contracts
    }
