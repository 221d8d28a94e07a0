"""Keepers with bridge relayers, wired as in a node, with real libp2p, executors and contracts."""

from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import trio

from keeper.chain.port import Chain
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.network.duties.bridges import BridgeRelayers
from keeper.settings.keys import Keys, address_of
from keeper.settings.network import Token
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.key_derivation import role_address, role_key
from p2p.identity import peer_id_text
from p2p.port import Limits, Topic
from p2p.transport.host import Libp2pNetwork
from tests.support.bridges.home import write_home
from tests.support.bridges.hyperlane import KEYS, THRESHOLD, USDC, VERIFIER, Bridged, Site
from tests.support.peers.port_contract import id_of, seed_of


def section(env: Bridged) -> dict[str, Any]:
    """Return the route as an operator writes it."""
    chains = {
        str(end.chain): {
            "domain": end.domain,
            "router": "0x" + end.router.hex(),
            "mailbox": "0x" + end.mailbox.hex(),
            "hook": "0x" + end.hook.hex(),
            "module": "0x" + end.ism.hex(),
            "token": "0x" + end.token.hex() if end.token else "",
        }
        for end in env.route.deployments
    }
    return {
        "kind": "hyperlane", "asset": "USDC", "threshold": THRESHOLD, "p95_s": 60,
        "validators": ["0x" + address_of(key).hex() for key in KEYS], "chains": chains,
    }  # fmt: skip


def relayers_of(env: Bridged, executor: object, network: object, key: bytes) -> BridgeRelayers:
    return composed(env.sites, {"usdc": section(env)}, executor, network, key)


def composed(
    sites: Mapping[ChainId, Site],
    sections: Mapping[str, Mapping[str, Any]],
    executor: object,
    network: object,
    key: bytes,
) -> BridgeRelayers:
    """Build the components of a member that a relayer uses."""
    watchers = {chain: SimpleNamespace(chain=site.chain) for chain, site in sites.items()}
    parts = SimpleNamespace(
        keys=Keys(key, b""), network=SimpleNamespace(id=VERIFIER), watchers=watchers,
        executor=executor, p2p=network, store=Store(":memory:"),
    )  # fmt: skip
    config = SimpleNamespace(home=Path("home"), bridges=sections)
    return BridgeRelayers(cast(Any, parts), cast(Any, config))


def home_of(env: Bridged, home: Path) -> None:
    """Write the files of `keeper init`, and the route's section."""
    urls = {chain: site.harness.anvil.url for chain, site in env.sites.items()}
    tokens = {end.chain: Token(USDC, end.token or end.router, 6) for end in env.route.deployments}
    write_home(home, VERIFIER, urls, {"usdc": section(env)}, tokens)


def network_of(me: int, ports: list[int]) -> Libp2pNetwork:
    """Return a keeper's network among as many others as there are ports."""
    known = tuple(
        f"/ip4/127.0.0.1/tcp/{ports[other]}/p2p/{peer_id_text(id_of(other))}"
        for other in range(len(ports))
        if other != me
    )
    network = Libp2pNetwork(seed_of(me), f"/ip4/127.0.0.1/tcp/{ports[me]}", known, Limits())
    network.set_roles(frozenset(map(id_of, range(len(ports)))), frozenset())
    return network


def executor_of(store: Store, chains: dict[ChainId, Chain], key: bytes) -> Executor:
    """Return the live executor of a keeper's settlement lane."""
    lanes = {
        (chain, SenderRole.SETTLEMENT): lambda: role_key(key, SenderRole.SETTLEMENT)
        for chain in chains
    }
    return Executor(TransactionLedger(store), chains, Mode.LIVE, lanes, poll_s=0.02)


async def serve(network: Libp2pNetwork, bridge_relayers: BridgeRelayers) -> None:
    while True:
        item = await network.inbox.receive()
        if item.protocol == Topic.MESSAGES:
            network.report(item.peer, bridge_relayers.on_frame(item.peer, item.frame))


async def fund(env: Bridged, account: bytes) -> None:
    """Give an account coin on every chain."""
    for site in env.sites.values():
        request = ["0x" + account.hex(), hex(10**18)]
        await site.harness.anvil.rpc.call("anvil_setBalance", request)


async def keeper(env: Bridged, me: int, ports: list[int], nursery: trio.Nursery) -> bytes:
    """Run one keeper's relayer; return the account that pays for its deliveries."""
    network = network_of(me, ports)
    await nursery.start(network.run)
    store = Store(":memory:")
    chains: dict[ChainId, Chain] = {chain: site.chain for chain, site in env.sites.items()}
    executor = executor_of(store, chains, KEYS[me])
    bridge_relayers = relayers_of(env, executor, network, KEYS[me])

    async def work() -> None:
        with closing(store):  # closed only after its last user
            async with trio.open_nursery() as own:
                for run in (executor.run, bridge_relayers.run):
                    own.start_soon(run)

    nursery.start_soon(work)
    nursery.start_soon(serve, network, bridge_relayers)
    account = role_address(KEYS[me], SenderRole.SETTLEMENT)
    await fund(env, account)
    return account
