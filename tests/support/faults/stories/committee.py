"""Four members liquidate a position while a bidder withholds one reveal from each of them.

The bidder has four bonds. Three members report each of its reveals, so every leader must attach one
that it has not received. All members are whole nodes on one machine. The checker reads the pages of
the first, and the endpoints of the others never fail.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, AsyncExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

import msgpack
import trio

from keeper.chain.index.observation import ObservationBody
from keeper.common.hashing import keccak
from keeper.contracts import encode_call
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.network.epoch import observer
from keeper.network.epoch.observer import ChainObserver
from keeper.network.node import Node
from keeper.network.runners.auction.bid_pool import COMMIT_TAG, REVEAL_TAG
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.snapshot.committee.approvals import admission
from keeper.snapshot.competition.bids import Bid, BidVector, Commit, commit_hash, make_vector
from p2p.consensus.signing import EcdsaSigner
from p2p.frost import messages
from p2p.frost.suite import TAPROOT_SUITE
from p2p.identity import peer_id_of
from p2p.port import Topic
from p2p.service import Channel
from tests.support.contracts import compact, vote_digest
from tests.support.faults.alerted import AlertedFault, between
from tests.support.faults.machine import RESTART_S
from tests.support.faults.peers import SEEN_AT, PeerHost, Peers
from tests.support.faults.services import Endpoint
from tests.support.faults.stories.member import DEPOSIT, EPOCH, Member, _hex
from tests.support.faults.transport import HttpReply, HttpRequest
from tests.support.faults.world import World
from tests.support.peers.simulated import LinkFaults, SimulatedNetwork

BIDDER_ACCOUNTS = range(4, 8)
VIEWS_AHEAD, REVEALS = 2, "reveals/1"
NOTARIZE = 1
SETTLE_S, CEREMONY_S, BARRED_S = 5, 10, 45
"""A later ceremony's delay and timeout, and the bar for missing it. A tick takes a second."""
OMITTED_ACCOUNT, OTHER_ACCOUNT = b"\x11" * 32, b"\x22" * 32


def _vector(key: bytes, view: int) -> BidVector:
    """Return a bid for a task that does not exist, which costs nothing."""
    return make_vector(view, BatchSender.account(key), [Bid(bytes(32), 1)], bytes(32))


def _without_faults(
    world: World, endpoint: Endpoint, request: HttpRequest
) -> Callable[[], HttpReply | None]:
    if not world.machine.running:
        return lambda: None
    calls = [call for _, call in endpoint.calls(request)]
    return partial(endpoint.answer, request, calls, [lambda _, execute: execute()] * len(calls))


class WithheldReveals(Member):
    own_sites = ()
    members, swept, calm_run_s = 4, f"*@peers@{REVEALS}@*", 120

    def adjust(self, parameters: Parameters) -> Parameters:
        """Shorten the times of a committee change."""
        rotation = replace(
            parameters.rotation,
            settle_ticks=SETTLE_S,
            ceremony_ticks=CEREMONY_S,
            barred_ticks=BARRED_S,
        )
        return replace(parameters, rotation=rotation)

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Create all members, and connect them in memory."""
        cluster, ports = self._cluster, {chain: free_port() for chain in self._cluster.chains}
        urls = {chain: f"http://127.0.0.1:{port}" for chain, port in ports.items()}
        others = [
            KeeperProcess(at, cluster.folder / f"member-{at}", free_port(), free_port())
            for at in range(1, self.members)
        ]
        for other in others:
            launch.make_home(replace(cluster, providers=urls), other, ())
            assert other.keys is not None
            world.machine.other_homes[other.home] = other.keys
            self._keepers.append(other.keys.address)
        await launch.fund(cluster, others)
        await launch.join(cluster, others)
        await super().join(world, stack)
        for chain in world.chains:
            exchange = partial(_without_faults, world, Endpoint("", chain))
            world.network.services[ports[chain.id]] = exchange
        self._bidder_keys = [cluster.hub.key(at) for at in BIDDER_ACCOUNTS]
        old_reveals = msgpack.packb([_vector(key, 1).encode() for key in self._bidder_keys])
        self._peers, self._config = Peers(world, {REVEALS: old_reveals}), b""
        host = partial(PeerHost, self._peers)
        stack.enter_context(patch("keeper.network.node.Libp2pNetwork", host))
        stack.enter_context(patch("keeper.network.epoch.observation_share.WINDOW_BLOCKS", 40))
        world.machine.program = partial(self._run, world)

    async def warm_up(self, world: World) -> None:
        """Post the bidder's bonds once the committee works."""
        await super().warm_up(world)
        hub, contract = world.chains[0], self._cluster.contracts[0].contract
        for key in self._bidder_keys:
            data = _hex(encode_call("Bonds", "join", self._admin, peer_id_of(key)))
            sender = _hex(BatchSender.account(key))
            hub.send(sender, contract("Bonds"), data, wei=launch.BOND_WEI // 10)
        self._members = self._peers.wire.running()
        (config,) = hub.read(contract("Committee"), "config(uint32)", EPOCH)
        self._config = config.to_bytes(32)

    async def _run(self, world: World) -> None:
        self._peers.reset()
        async with trio.open_nursery() as nursery:
            await nursery.start(self._peers.wire.run)
            nursery.start_soon(world.machine.run_nodes)
            if self._config:
                bidder = SimulatedNetwork(self._peers.wire, self._bidder_keys[0])
                bidder.set_roles(frozenset(self._members), frozenset())
                await nursery.start(bidder.run)
                await self._follow_seals(bidder)

    async def _follow_seals(self, bidder: SimulatedNetwork) -> None:
        newest = 0
        while True:
            item = await bidder.inbox.receive()
            if item.protocol == Topic.SEALS and (view := int.from_bytes(item.frame[4:12])) > newest:
                newest = view
                self._bid(bidder, view + VIEWS_AHEAD)

    def _bid(self, bidder: SimulatedNetwork, view: int) -> None:
        for key, member in zip(self._bidder_keys, self._members, strict=True):
            vector = _vector(key, view)
            fields = EPOCH, self._config, view, vector.bidder, vector.commitment
            signature = EcdsaSigner(key).sign(commit_hash(self._cluster.spec.id, *fields))
            bidder.publish(Topic.BIDS, COMMIT_TAG + Commit(*fields, signature).encode())
            bidder.publish(Topic.BIDS, REVEAL_TAG + vector.encode(), frozenset({member}))

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return the faults that only a member with peers can notice."""
        lag = partial(patch.object, world.services["venue"], "lags_s", (20,))
        return {
            "address": AlertedFault(partial(_old_address, world)),
            "bad_shares": AlertedFault(partial(self._wrong_shares, world)),
            "barred": AlertedFault(partial(self._missed_ceremony, world)),
            "chain_behind": AlertedFault(lag),
            "index_differs": AlertedFault(partial(self._omitted_deposit, world)),
            "not_validating": AlertedFault(lag, raised_s=90),
            "observations": AlertedFault(partial(self._late, world, Channel.CONSENSUS, 0.9)),
            "quorum": AlertedFault(partial(self._cut_off, world)),
            "rules_differ": AlertedFault(partial(self._earlier_release, world)),
            "seal_gap": AlertedFault(partial(self._late_seals, world)),
            "tombstoned": AlertedFault(partial(between, partial(self._slash, world)), ends=False),
            "turned_away": AlertedFault(partial(self._turned_away, world)),
        }

    @contextmanager
    def _cut_off(self, world: World) -> Iterator[None]:
        """Close the first member's connections."""
        wire, host = self._peers.wire, _host(world)
        others = [peer for peer in wire.running() if peer != host.me]
        wire.partition([host.me], others)
        for peer in others:
            host.gate.set_connected(peer, False)
        with patch.object(host, "admitted", return_value=False):  # some frames are under way
            yield
        wire.partition()

    @contextmanager
    def _turned_away(self, world: World) -> Iterator[None]:
        """Let the others close the first member's connections after each handshake."""
        host = _host(world)
        others = [peer for peer in self._members if peer != host.me]
        with self._cut_off(world):
            for peer in others:
                host.gate.record_dial(peer, turned_away=True)
            yield
        for peer in others:
            host.gate.record_dial(peer, turned_away=False)

    def _missed_ceremony(self, world: World) -> AbstractContextManager[Any]:
        """Admit a newcomer, and cut off the first member during its ceremony."""
        newcomer, observe = BatchSender.account(self._bidder_keys[-1]), ChainObserver.observe

        def approving(observer: ChainObserver, *arguments: Any) -> ObservationBody:
            return replace(observe(observer, *arguments), approvals=(admission(newcomer),))

        async def miss() -> None:
            post = encode_call("Bonds", "post", newcomer)
            bonds = self._cluster.contracts[0].contract("Bonds")
            world.chains[0].send(self._admin, bonds, post, wei=launch.BOND_WEI)
            with patch.object(ChainObserver, "observe", approving), self._cut_off(world):
                await trio.sleep(SETTLE_S + CEREMONY_S + 15)

        return between(partial(world.start, miss))

    def _wrong_shares(self, world: World) -> AbstractContextManager[Any]:
        """Change the signature shares of another member."""
        faulty, send = next(one for one in self._members if one != _host(world).me), PeerHost.send

        def changed(host: PeerHost, peer: bytes, frame: bytes) -> None:
            if host.me == faulty and frame[0] == Channel.SEALING:
                share = messages.decode(TAPROOT_SUITE, frame[1:])
                if isinstance(share, messages.Share):
                    frame = frame[:1] + messages.encode(TAPROOT_SUITE, replace(share, z=1))
            send(host, peer, frame)

        return patch.object(PeerHost, "send", changed)

    def _earlier_release(self, world: World) -> AbstractContextManager[Any]:
        """Let another member's observations name no rule set."""
        other = next(iter(world.machine.other_homes.values())).address
        observe = observer.ChainObserver.observe

        def changed(member: Any, *inputs: Any) -> Any:
            number = 0 if member._signer.address == other else RULE_SET
            with patch.object(observer, "RULE_SET", number):
                return observe(member, *inputs)

        return patch.object(observer.ChainObserver, "observe", changed)

    def _late(self, world: World, channel: Channel, delay_s: float) -> AbstractContextManager[Any]:
        """Delay the first member's frames of consensus, or all members' frames of sealing."""
        wire, first, send = self._peers.wire, _host(world), PeerHost.send

        def delayed(host: PeerHost, peer: bytes, frame: bytes) -> None:
            usual = wire.faults
            if frame[0] == channel and (host is first or channel is Channel.SEALING):
                wire.faults = LinkFaults((delay_s, delay_s))
            send(host, peer, frame)
            wire.faults = usual

        return patch.object(PeerHost, "send", delayed)

    @contextmanager
    def _late_seals(self, world: World) -> Iterator[None]:
        """Seal each view several views late. The alert's threshold is lowered to that gap."""
        with (
            patch("keeper.network.status.consensus_checks.SEAL_GAP", 3),
            self._late(world, Channel.SEALING, 3),
        ):
            yield

    @contextmanager
    def _omitted_deposit(self, world: World) -> Iterator[None]:
        """Let the first member's endpoint leave out the logs of one of a block's two deposits."""
        endpoint, spec = world.services["venue"], self._cluster.contracts[1]
        assert isinstance(endpoint, Endpoint)
        execute, token = endpoint.execute, spec.tokens[0].address

        def omitting(*request: Any) -> Any:
            if not isinstance(answer := execute(*request), list):
                return answer
            return [row for row in answer if OMITTED_ACCOUNT.hex() not in str(row)]

        send = partial(world.chains[1].send, _hex(self._admin))
        send(token, "mint(address,uint256)", self._admin, 2 * DEPOSIT)
        send(token, "approve(address,uint256)", spec.vault, 2 * DEPOSIT)
        for account in (OMITTED_ACCOUNT, OTHER_ACCOUNT):
            deposit = encode_call("Vault", "deposit_for", account, token, DEPOSIT)
            send(spec.vault, deposit)
        with patch.object(endpoint, "execute", omitting):
            yield
        # Ten minutes of four members would be the gate's longest case.
        patch("keeper.network.status.index_checks.REMEMBERED_S", 20).start()

    def _slash(self, world: World) -> None:
        """Report two conflicting votes of the first member. The other members keep their bonds."""
        assert world.machine.node is not None
        keys, place = world.machine.node.keys, (EPOCH, self._config)
        votes = []
        for block in map(keccak, (b"one block", b"another block")):
            digest = vote_digest(*place, NOTARIZE, 7, block, self._cluster.spec.id)
            votes.append((NOTARIZE, block, compact(keys.operator, digest)))
        report = encode_call("Bonds", "slash_conflict", *place, 7, *votes)
        bonds = self._cluster.contracts[0].contract("Bonds")
        world.chains[0].send(self._admin, bonds, report)
        self._keepers.remove(keys.address)


def _old_address(world: World) -> AbstractContextManager[Any]:
    """Announce an address at which no peer sees the first member, until the advice is followed."""

    def announce(host: str) -> None:
        file = world.machine.home / "keeper.toml"
        text = re.sub(r"(?m)^announce = .*\n", "", file.read_text())
        file.write_text(text.replace("[p2p]\n", f'[p2p]\nannounce = ["/ip4/{host}/tcp/4001"]\n'))
        world.machine.kill(RESTART_S)

    return between(partial(announce, "127.0.0.2"), partial(announce, SEEN_AT))


def _host(world: World) -> PeerHost:
    """Return the first member's end of the connections."""
    assert isinstance(world.machine.node, Node)
    host = world.machine.node.parts.p2p
    assert isinstance(host, PeerHost)
    return host
