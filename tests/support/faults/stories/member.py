"""A network's only member votes, wins the auction for a liquidation, and executes its award.

Both chains make a block every second and are final after two, so that a case stays short. One
trader's long position becomes liquidatable, and another's stays safe.
"""

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

import trio
from coincurve import PrivateKey

from keeper.chain.http import HttpRpc
from keeper.common.hashing import abi_hash, keccak
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.contracts import encode_call
from keeper.contracts.leaves import COMMITTEE_CHANGE
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import first_prices
from keeper.devnet.traders import USD, TraderActions, make_trader
from keeper.network.deploy.contracts import install_committee
from keeper.network.deploy.creation import Delays
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.settings.parameters import Parameters
from keeper.snapshot.committee.rotation import NO_EXPIRY
from keeper.snapshot.competition.award import AwardRule
from p2p.types import block_digest
from tests.support.anvil import chain_of, pinned_anvil
from tests.support.contracts import compact, vote_digest
from tests.support.faults import node_faults
from tests.support.faults.alerted import AlertedFault, raising
from tests.support.faults.anvil_client import NodeError
from tests.support.faults.catalog import Event, Fault
from tests.support.faults.chain import ARBITRUM_RULES, ChainRules, WorldChain
from tests.support.faults.inline_policy import inline_policies
from tests.support.faults.lasting import LastingFault, without_gas
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World
from tests.support.pages.sentences import (
    EXECUTED_FILTER,
    ExecutedLog,
    all_events,
    execution_events,
    false_sentences,
)

NAMES = {ChainId(launch.FIRST_CHAIN): "hub", ChainId(launch.FIRST_CHAIN + 1): "venue"}
RULES = replace(ARBITRUM_RULES, block_ms=1_000, finality=2, has_pool=True)
MARKET, TICK_MS, REPUBLISH_S = "ETH-USD", 1_000, 30
LEVERAGES_PPM = (7_200_000, 1_500_000)
FALL, DEPOSIT = 0.88, 10_000 * USD
STATUS, TOMBSTONED = 4, 4
"""The position of the status in a stake of `Bonds`, and the status of a keeper that voted twice."""
EPOCH, FINALIZE, LATER_VIEW = 1, 3, 10**6


async def deploy(world: World, stack: AsyncExitStack, members: int, **terms: Any) -> Cluster:
    """Start two anvils, and deploy a devnet's contracts. `terms` are those of `launch.deploy`."""
    anvils = {}
    for chain in NAMES:
        running = chain_of(pinned_anvil(), chain, accounts=12)
        anvils[chain] = await stack.enter_async_context(running)
    return await launch.deploy(world.machine.home.parent, anvils, members, **terms)


async def join(world: World, cluster: Cluster, rules: Mapping[str, ChainRules]) -> bytes:
    """Create and bond the keeper, add the chains under their names, and return its address."""
    ports = {chain: free_port() for chain in cluster.chains}
    cluster.providers |= {chain: f"http://127.0.0.1:{port}" for chain, port in ports.items()}
    keeper = KeeperProcess(0, world.machine.home, world.machine.http_port, free_port())
    launch.make_home(cluster, keeper, ())
    await launch.fund(cluster, [keeper])
    await launch.join(cluster, [keeper])
    for (chain, anvil), name in zip(cluster.chains.items(), rules, strict=True):
        world.add_endpoint(name, world.add_chain(anvil, rules[name]), ports[chain])
    assert keeper.keys is not None
    return keeper.keys.address


async def register_committee(world: World, cluster: Cluster) -> None:
    """Register the running keeper's key, and wait for a seal. The cluster then uses the world."""
    for chain, anvil in cluster.chains.items():
        rpc = HttpRpc(cluster.providers[chain])
        cluster.chains[chain] = replace(anvil, rpc=rpc)
        cluster.wallets[chain] = BatchSender(rpc, chain, anvil.key(0))

    async def status(key: str) -> Any:
        return (await world.network.get("/status") or {}).get(key)

    generated = await _until(lambda: status("generated"))
    await install_committee(
        cluster.wallets,
        cluster.contracts,
        epoch=generated["epoch"],
        group_key=int(generated["group_key"], 16),
        config=bytes.fromhex(generated["config"][2:]),
        members=[bytes.fromhex(member[2:]) for member in generated["members"]],
    )
    await _until(lambda: status("sealed_view"))


class Member(Story):
    members = 1
    warm_up_s = 600.0
    outside_s = 7.0
    """The rounds of the auction."""
    instant_events = frozenset({"too-many-logs"})
    own_sites: tuple[str, ...] = ("network/runners/auction/",)

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy the network's contracts, fund the traders, and post the keeper's bond."""
        if self.can_branch:
            stack.enter_context(inline_policies())
        cluster = self._cluster = await deploy(
            world, stack, self.members, tick_ms=TICK_MS, adjust=self.adjust
        )
        self._prices = first_prices(cluster)
        self._traders = [
            make_trader(cluster, at, 10_000 * USD, leverage, self._prices[MARKET])
            for at, leverage in enumerate(LEVERAGES_PPM)
        ]
        actions = TraderActions(cluster, self._traders)
        await actions.fund()
        await actions.deposit()
        self._keepers: list[bytes] = []
        await self.join(world, stack)
        self._admin = cluster.wallets[cluster.spec.hub].address
        self._sizes: list[int] = []
        self._fell = False

    def adjust(self, parameters: Parameters) -> Parameters:
        """Return the network's parameters, given those of a devnet."""
        return parameters

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Create and bond the members, and add the chains."""
        self._keepers.append(await join(world, self._cluster, dict.fromkeys(NAMES.values(), RULES)))

    async def warm_up(self, world: World) -> None:
        """Register the generated key, and open the positions."""
        cluster = self._cluster
        await register_committee(world, cluster)
        actions = TraderActions(cluster, self._traders)
        await actions.request_credit()

        async def credited() -> bool:
            return await actions.credited() == len(self._traders)

        await _until(credited)
        await actions.open()
        await trio.sleep(20)
        self._senders = (await world.network.get("/status"))["lanes"]
        self._sizes = self._positions(world)
        assert all(self._sizes), json.dumps(await world.network.get("/status"))

    def _publish(self, world: World) -> None:
        for chain, spec in zip(world.chains, self._cluster.contracts, strict=True):
            for feed in spec.feeds:
                price = self._prices[symbol_text(feed.market)]
                chain.send(self._admin, feed.address, "set_answer(int256)", price)

    async def background(self, world: World) -> None:
        """Keep the price feeds fresh."""
        while True:
            self._publish(world)
            await trio.sleep(REPUBLISH_S)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let ether fall by 12 %, and in a storm further."""
        fallen, self._fell = self._prices[MARKET] * FALL, True
        self._prices[MARKET] = int(fallen)
        self._publish(world)
        for price in prices[::10]:
            self._prices[MARKET] = int(fallen * min(price, 1))
            await trio.sleep(10)

    def _positions(self, world: World) -> list[int]:
        perps = _hex(self._cluster.contracts[1].contract("Perps"))
        read, view = world.chains[1].read, "position(bytes32,bytes32)"
        return [read(perps, view, each.account, symbol(MARKET))[0] for each in self._traders]

    def truth(self, world: World) -> Truth:
        """Read the positions and the keeper's bond."""
        risky, safe = self._positions(world)
        bonds = _hex(self._cluster.contracts[0].contract("Bonds"))
        done, unsafe = risky < self._sizes[0], ""
        stakes = (world.chains[0].read(bonds, "stake(address)", one) for one in self._keepers)
        if safe != self._sizes[1] or (done and not self._fell):
            unsafe = "a safe position was liquidated"
        elif any(stake[STATUS] == TOMBSTONED for stake in stakes):
            unsafe = "the keeper lost its bond for conflicting votes"
        late = not done and world.elapsed() > self.incident_at_s + self.outside_s
        return Truth(done, "a liquidatable position is still open" if late else "", unsafe)

    def _executions(self, world: World) -> list[ExecutedLog]:
        chain, query = world.chains[1], {"fromBlock": "0x0", "topics": EXECUTED_FILTER}
        return list(map(ExecutedLog.of, chain.logs(query, len(chain.blocks) - 1)))

    async def false_event(self, world: World, status: Mapping[str, Any]) -> str:
        """Compare each liquidation's sentences with the venue's logs."""
        events = await all_events(world.network.get)
        if not execution_events(events):
            return ""
        return next(false_sentences(events, self._executions(world), status["address"]), "")

    def events(self) -> Mapping[str, Event]:
        """Return the fault of a block that exceeds the provider's limit on logs."""
        return {"too-many-logs": self._too_many_logs}

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return the loss of each sending account's gas on the venue's chain."""
        return {
            f"no-gas-{role}": without_gas(world.chains[1:], _hex(self._admin), self._senders[role])
            for role in ("urgent", "settlement")
        }

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return bugs of the keeper and mistakes of its operator."""
        return {
            "clock": AlertedFault(node_faults.slow_clock),
            "component": AlertedFault(partial(raising, GasBalanceMonitor, "conditions")),
            "head_logs": AlertedFault(node_faults.unread_head_logs, raised_s=100),
            "keys_differ": AlertedFault(partial(self._change_on_hub, world), raised_s=90),
            "little_gas": AlertedFault(partial(self._little_gas, world.chains[0]), raised_s=120),
            "margin_engine": AlertedFault(partial(node_faults.wrong_vectorised_engine, world)),
            "policy_settings": AlertedFault(partial(node_faults.misspelt_setting, world)),
            "rule": AlertedFault(partial(raising, AwardRule, "derive")),
            "stopping": AlertedFault(partial(node_faults.orderly_restart, world)),
            "uncertified": AlertedFault(partial(node_faults.late_commitments, world)),
        }

    @contextmanager
    def _change_on_hub(self, world: World) -> Iterator[None]:
        """Install a next key on the hub alone. Its proposal reaches the other chain only later."""

        async def activate() -> None:
            await trio.sleep(Delays().timelock + 2)
            committee = self._cluster.contracts[0].contract("Committee")
            call = encode_call("Committee", "activate", self._keepers)
            world.chains[0].send(self._admin, committee, call)

        self._propose_forgotten_key(world, 0)
        world.start(activate)
        yield
        self._propose_forgotten_key(world, 1)

    def _propose_forgotten_key(self, world: World, at: int) -> None:
        """Propose a key with the member's vote in a view that it lacks, as after a restore."""
        assert world.machine.node is not None
        chain, network = world.chains[at], self._cluster.spec.id
        committee = self._cluster.contracts[at].contract("Committee")
        assert committee is not None
        key = int.from_bytes(PrivateKey(keccak(b"next key")).public_key.format()[1:])
        members_hash = abi_hash(("address[]",), (self._keepers,))
        change = EPOCH + 1, key, keccak(b"next config"), members_hash, NO_EXPIRY
        root = COMMITTEE_CHANGE.leaf(network, EPOCH, chain.id, committee, *change)
        block = LATER_VIEW - 1, keccak(b"parent"), LATER_VIEW, keccak(b"body")
        (config,) = chain.read(committee, "config(uint32)", EPOCH)
        place = EPOCH, config.to_bytes(32), FINALIZE, LATER_VIEW
        digest = vote_digest(*place, block_digest(*block, root), network)
        certificate = EPOCH, LATER_VIEW, root, *block, 1
        votes = [compact(world.machine.node.keys.operator, digest)]
        call = encode_call("Committee", "propose_change_by_votes", certificate, votes, [], change)
        chain.send(self._admin, committee, call)

    @contextmanager
    def _little_gas(self, chain: WorldChain) -> Iterator[None]:
        """Leave a sending account the gas for a few transactions, and then refill it."""
        account, admin = self._senders["settlement"], _hex(self._admin)
        before = chain.balance(account)
        chain.anvil("anvil_setBalance", account, hex(3_000_000 * chain.base_fee))
        chain.send(admin, admin)  # the next block has the new balance
        yield
        chain.send(admin, account, wei=before)

    async def _too_many_logs(self, world: World, fault: Fault | None = None) -> None:
        """Refuse every query for the logs of the next block that has some, on each chain.

        The block stays too large for good and the keeper must pass it, so the fault ends at once.
        """

        def limited(logs: Callable[..., list[Any]], full: list[str], *query: Any) -> list[Any]:
            answer = logs(*query)
            blocks = [log["blockHash"] for log in answer]
            full[:] = full or blocks[:1]
            if set(full) & set(blocks):
                raise NodeError("query returned more than 10000 results", -32005)
            return answer

        for chain in world.chains:
            patch.object(chain, "logs", partial(limited, chain.logs, [])).start()

    def is_green(self, status: Mapping[str, Any]) -> bool:
        return bool(status["health"]["ready"])


class FullBlock(Member):
    """On each chain, a new account deposits in a block with too many logs as the price falls."""

    swept, calm_run_s = "*@eth_getBlockReceipts@*", 120
    own_sites = ()
    _is_credited = False

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Deposit, and let the price fall."""
        await self._too_many_logs(world)
        for at, (chain, spec) in enumerate(zip(world.chains, self._cluster.contracts, strict=True)):
            send, token = partial(chain.send, _hex(self._admin)), spec.tokens[0].address
            send(token, "mint(address,uint256)", self._admin, DEPOSIT)
            send(token, "approve(address,uint256)", spec.vault, DEPOSIT)
            send(spec.vault, encode_call("Vault", "deposit", 1 + at, token, DEPOSIT))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().incident, world, prices)
            await _until(partial(self._has_accounts, world))
            self._is_credited = True

    async def _has_accounts(self, world: World) -> bool:
        page = await world.network.get(f"/accounts?owner={_hex(self._admin)}")
        return isinstance(page, list) and {1, 2} <= {row["number"] for row in page}

    def events(self) -> Mapping[str, Event]:
        """Return none, because the block is part of the incident."""
        return {}

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Check that a sealed view has had both new accounts."""
        return "" if self._is_credited else "no view has the deposits of the full blocks"


def _hex(address: bytes | None) -> str:
    assert address is not None
    return "0x" + address.hex()


async def _until(condition: Callable[[], Awaitable[Any]]) -> Any:
    while not (value := await condition()):  # noqa: ASYNC110  it polls another component
        await trio.sleep(1)
    return value
