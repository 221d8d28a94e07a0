"""Deploy contract version 3, which members still serve.

Release 0.2.0 used plain CREATE, bound the contracts in later transactions, and published no
arguments.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from keeper.contracts import artifact, deploy_data, encode_call
from keeper.contracts.releases import artifact_name
from keeper.devnet.batch_sender import BatchSender
from keeper.network.deploy.contracts import breaker_limits
from keeper.network.deploy.creation import (
    NOBODY,
    Arguments,
    Creations,
    chain_creations,
)
from keeper.settings.network import ChainSpec, account_id
from keeper.settings.parameters import Parameters
from keeper.transactions.calls import BatchCall, contract_address
from tests.support.releases.released_contracts import released_creation


@dataclass(slots=True)
class _PlainCreations(Creations):
    """Collects the transactions of the founder, whose next nonce is `nonce`."""

    nonce: int = 0
    calls: list[BatchCall] = field(default_factory=list)
    addresses: dict[str, bytes] = field(default_factory=dict)

    def add(self, name: str, *args: object, bindings: Sequence[tuple[bytes, bytes]] = ()) -> bytes:
        if name in ("Rounds", "Standby"):  # that release had neither
            return NOBODY
        address = contract_address(self.founder, self.nonce + len(self.calls))
        if name == "Perps":  # it is given its pool's account; `salt` is the network's id
            args = (*args[:3], account_id(self.salt, address), *args[4:])
        if name == "Bonds":  # slashed bonds go to the founder
            args = (args[0], self.founder, *args[2:])
        sixth = artifact_name(name, self.version)
        encoded = deploy_data(sixth, *args)[len(artifact(sixth).bytecode) :]
        if name == "Intents":  # it takes no listed tokens
            encoded = encoded[:64]
        if name == "Perps":  # Awards is not bound to it
            bindings = bindings[:1]
        # Vault ignores its last argument, the predecessor: it finds its lists by their offsets.
        self.calls.append(BatchCall(None, released_creation(name, 3) + encoded))
        for binding in bindings if name != "Awards" else ():
            contract, target = (address if part == NOBODY else part for part in binding)
            self.calls.append(BatchCall(contract, encode_call("Vault", "bind", target)))
        self.addresses[name] = address
        return address


async def redeploy(
    wallet: BatchSender, network: bytes, parameters: Parameters, chain: ChainSpec, *, hub: bool
) -> ChainSpec:
    """Deploy version 3 with a chain's tokens, feeds and arguments, and return the chain with it."""
    made = _PlainCreations(wallet.address, network, version=6, nonce=await wallet.nonce())
    chain_creations(network, parameters, chain, hub=hub, made=made)
    contracts = tuple(sorted(made.addresses.items()))
    older = replace(chain, contracts=contracts, version=0, arguments="")
    await wallet.send(*made.calls, *breaker_limits(older, parameters, Arguments.of(chain)))
    return older
