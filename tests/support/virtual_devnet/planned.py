"""Found a network from the plan of `keeper network new`, with the commands of its guide.

Its chains are `WorldChain`s, and its files are in the current directory. A subclass chooses the
chains, the plan and how time passes, and `run_planned` plays a story on it.
"""

# A thread for file access would let virtual time pass.
# ruff: noqa: ASYNC240
import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import MappingProxyType
from typing import Any

import trio

from keeper.chain.evm.codec import to_hex
from keeper.chain.http import HttpRpc
from keeper.common.units import ChainId
from keeper.contracts import topic
from keeper.contracts.records.positions import SystemAccount, pool_account, system_account
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil, AnvilSpec, free_port, mnemonic_key, run_anvil
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.protocols.multicall import install_multicall
from keeper.devnet.scenarios.liquidation import all_sealed
from keeper.devnet.services.book_server import EXCHANGES_FILE
from keeper.network.deploy.contract_calls import creation, transaction, view
from keeper.settings import network
from keeper.settings.parameters import Parameters
from tests.support.anvil import pinned_anvil
from tests.support.chains.finality_steps import ETHEREUM_STEPS, FinalitySteps
from tests.support.exchanges.memory_books import SECTION, memory_books
from tests.support.faults import clock
from tests.support.faults.chain import GWEI, ChainRules, WorldChain
from tests.support.faults.services import Endpoint
from tests.support.in_process import keeper_requests_in_loop, output_of
from tests.support.scenarios.clusters import start_all
from tests.support.virtual_devnet.anvils import serve
from tests.support.virtual_devnet.rig import scratch_folder, virtual_keepers

HUB, VENUE = ChainId(11_155_111), ChainId(84_532)
"""Sepolia and Base Sepolia."""
BLOCK_S = 2
HOUR_S, DAY_S = 3_600, 86_400
USD, PRICE_USD, BITCOIN_USD = 10**6, 3_000, 60_000
DECIMALS = {"USDC": 6, "WETH": 18}
ADMIN, FOUNDER = 0, 1
"""Accounts of the chains' mnemonic. Each of the first ten has the file INDEX.key."""
MAX_START_S = 300


def write_private(name: str, text: str) -> None:
    """Write a file that only its owner can read."""
    Path(name).touch(0o600)
    Path(name).write_text(text)


def with_row(plan: str, table: str, row: str) -> str:
    """Return a plan with a line added to one of its tables."""
    return plan.replace(f"[{table}]\n", f"[{table}]\n{row}")


class PlannedNetwork:
    """A network whose tokens and feeds have the same addresses on all chains."""

    cluster: Cluster
    block_s: Mapping[ChainId, int] = MappingProxyType({HUB: BLOCK_S, VENUE: BLOCK_S})
    """The chains, with the hub first."""
    weth_chains: Collection[ChainId] = ()
    """The chains that take WETH besides USDC."""
    tick_s = 1
    latency_s = 0.05
    founders_program: Any = None
    """Another release's `keeper`, which then deploys and founds the network."""
    has_exchanges = False
    """Whether members read stand-in exchanges that have the prices of `books`."""
    has_sandbox = True
    has_operators = False

    def __init__(self, members: int, steps: FinalitySteps = ETHEREUM_STEPS) -> None:
        self.size = members
        self.steps = steps
        self.hub, *self.venues = self.block_s
        self.final_s = steps.lag_s + steps.step_s + self.block_s[self.hub]
        self.chains: dict[ChainId, WorldChain] = {}
        self.anvils: dict[ChainId, Anvil] = {}
        """They only give each chain's URL, and a client of it."""
        self.wallets: dict[ChainId, BatchSender] = {}
        self.tokens: dict[str, bytes] = {}
        self.feeds: dict[str, bytes] = {}
        self.books = {"ETH": PRICE_USD * 10**8, "BTC": BITCOIN_USD * 10**8}

    # What a subclass can choose

    def rules_of(self, chain: ChainId) -> ChainRules:
        """Return a chain whose price of gas is a tip of 1 gwei, as on a devnet."""
        return ChainRules(1000 * self.block_s[chain], self.steps, 7, 7, GWEI)

    def markets_of(self, venue: ChainId) -> str:
        """Return the plan's lines for a venue's markets."""
        return f'ETH-USD = {{ feed = "{to_hex(self.feeds["ETH"])}", threshold_ppm = 1_500 }}\n'

    def edit_plan(self, plan: str) -> str:
        """Return the plan to deploy, given one with tokens and markets."""
        return plan

    async def deploy_contracts(self) -> None:
        """Deploy the plan, and verify the result."""
        await self.as_founder(f"network deploy net.toml --key {FOUNDER}.key")
        await self.as_founder("network verify net.toml")

    def edit_description(self, description: dict[str, Any]) -> dict[str, Any]:
        """Return the content of net.json, given what the deployment has written."""
        return description

    async def wait_for_finality(self) -> None:
        """Let the present blocks become final."""
        await trio.sleep(self.final_s)

    # The founding

    async def start_chains(self, stack: AsyncExitStack) -> None:
        """Start the chains, and create their tokens and feeds."""
        prices = {"USDC": 1, "ETH": PRICE_USD, "BTC": BITCOIN_USD}
        contracts = [creation("DevToken", name, name, places) for name, places in DECIMALS.items()]
        contracts += [creation("DevFeed", f"{name} / USD", prices[name] * 10**8) for name in prices]
        for chain in self.block_s:
            rules = self.rules_of(chain)
            spec = AnvilSpec(chain, no_mining=True, history=rules.states)
            anvil = await stack.enter_async_context(run_anvil(pinned_anvil(), spec))
            await install_multicall(anvil.rpc)
            await anvil.rpc.aclose()  # its connections would bypass the chain
            anvil.rpc = HttpRpc(anvil.url)
            self.anvils[chain] = anvil
            self.chains[chain] = WorldChain(chain, anvil.port, rules)
            serve(anvil.port, Endpoint(str(chain), self.chains[chain]).reply, self.latency_s)
            wallet = self.wallets[chain] = BatchSender(anvil.rpc, chain, anvil.key(ADMIN))
            addresses = [sent.contract or b"" for sent in await wallet.send(*contracts)]
            self.tokens = dict(zip(DECIMALS, addresses, strict=False))
            self.feeds = dict(zip(prices, addresses[len(DECIMALS) :], strict=True))

    async def as_founder(self, line: str) -> None:
        """Run a command of the founder's release."""
        await output_of(line, program=self.founders_program)

    async def _write_plan(self) -> None:
        chains = self.endpoints.replace("--rpc", "--chain")
        await self.as_founder(f"network new net.toml --empty {chains}")
        plan = Path("net.toml").read_text()
        for chain in self.chains:
            names = DECIMALS if chain in self.weth_chains else ["USDC"]
            rows = "".join(
                f'{name} = {{ address = "{to_hex(self.tokens[name])}", '
                f'feed = "{to_hex(self.feeds[name.removeprefix("W")])}" }}\n'
                for name in names
            )
            plan = with_row(plan, f"chains.{chain}.tokens", rows)
        for venue in self.venues:
            plan = with_row(plan, f"chains.{venue}.markets", self.markets_of(venue))
        plan = plan.replace("tick_ms = 1000", f"tick_ms = {1000 * self.tick_s}")
        write_private("net.toml", self.edit_plan(plan))

    async def deploy(self) -> None:
        """Write a new plan, deploy it, and describe the result in net.json."""
        for index in range(10):
            write_private(f"{index}.key", mnemonic_key(index).hex())
        write_private("password", launch.PASSWORD)
        await self._write_plan()
        await self.report_price(PRICE_USD)
        await trio.sleep(self.final_s)  # the deployment measures the chains
        await self.deploy_contracts()
        self.members = [self.new_keeper(index) for index in range(self.size)]
        """The founding keepers."""
        description = json.loads(Path("net.json").read_text()) | {"committee_size": self.size}
        text = json.dumps(self.edit_description(description))
        for name in ("net.json", "network.json"):
            write_private(name, text)
        self.spec = network.load(Path("net.json"))
        parameters = Parameters.decode(self.spec.parameters)
        self.cluster = Cluster(Path.cwd(), self.anvils, self.spec, parameters, self.wallets)

    def new_keeper(self, index: int) -> KeeperProcess:
        """Return a keeper that has no home yet."""
        return KeeperProcess(index, Path.cwd() / f"keeper-{index}", free_port(), free_port())

    async def enrol(
        self,
        keepers: Sequence[KeeperProcess],
        bond_wei: int = launch.BOND_WEI,
        peers: Sequence[KeeperProcess] = (),
    ) -> None:
        """Give keepers a home, gas and a bond. Without `peers`, they ask the first member."""
        for keeper in keepers:
            known = map(launch.bootstrap_multiaddr, peers or self.cluster.keepers[:1])
            self.cluster.keepers.append(launch.make_home(self.cluster, keeper, tuple(known)))
        await launch.fund(self.cluster, keepers)
        await launch.join(self.cluster, keepers, bond_wei)

    async def register_key(self) -> None:
        """Let the bonded members generate their key, register it, and stop them again."""
        await self._start_after_finality()
        await self.cluster.wait(
            "a key", lambda seen: all(page["generated"] for page in seen.values()), MAX_START_S
        )
        record = "keeper-0/keys/recovery-1.bin"
        await self.as_founder(f"network found net.toml --key {FOUNDER}.key --record {record} --yes")
        await launch.stop_keepers(self.cluster)

    async def found(self) -> None:
        """Bond the members and register their key. They are stopped while they would only wait."""
        await self.enrol(self.members)
        await self.register_key()
        await self._start_after_finality()
        await self.cluster.wait("a sealed view", all_sealed, MAX_START_S)
        await trio.sleep(30)  # until the pool has its credit

    async def _start_after_finality(self) -> None:
        await self.wait_for_finality()
        await start_all(self.members)

    # For stories

    @property
    def endpoints(self) -> str:
        """The options that name the chains' endpoints."""
        return " ".join(f"--rpc {chain}={anvil.url}" for chain, anvil in self.anvils.items())

    @property
    def pool(self) -> bytes:
        """The account of the first venue's pool."""
        return pool_account(self.spec, self.venues[0])

    def system(self, which: SystemAccount) -> bytes:
        return system_account(self.spec, which)

    def owner(self, index: int) -> bytes:
        """Return the address of an account of the mnemonic."""
        return BatchSender.account(mnemonic_key(index))

    def account_of(self, who: int | KeeperProcess) -> bytes:
        if isinstance(who, int):
            return self.spec.account(self.owner(who))
        assert who.keys is not None
        return self.spec.account(who.keys.address)

    def contract(self, chain: ChainId, name: str) -> bytes:
        return self.spec.chain(chain).contract(name) or b""

    async def read(self, chain: ChainId, contract: str, function: str, *arguments: object) -> Any:
        address = self.contract(chain, contract)
        return await view(self.anvils[chain].rpc, contract, address, function, *arguments)

    def events(self, chain: ChainId, contract: str, name: str, *topics: bytes) -> list[Any]:
        """Return the logs of an event of one of the network's contracts."""
        address = self.contract(chain, contract)
        return self.chains[chain].events(address, topic(contract, name), *topics)

    async def as_owner(self, owner: int, line: str) -> str:
        """Run a command of `keeper trade`."""
        return await output_of(
            f"trade {line} --network net.json {self.endpoints} --key {owner}.key"
        )

    async def give_tokens(self, owner: int, amount: int, token: str = "USDC") -> None:
        """Put whole tokens into an owner's wallet on the hub."""
        units = amount * 10 ** DECIMALS[token]
        mint = transaction("DevToken", self.tokens[token], "mint", self.owner(owner), units)
        await self.wallets[self.hub].send(mint)

    async def deposit(self, owner: int, amount: int, token: str = "USDC") -> None:
        """Give an owner tokens, which it deposits."""
        await self.give_tokens(owner, amount, token)
        await self.as_owner(owner, f"account deposit {amount} {token} --chain {self.hub}")

    async def donate(self, account: bytes, dollars: int) -> None:
        """Deposit USDC for an account that has no key here."""
        wallet, token = self.wallets[self.hub], self.tokens["USDC"]
        vault, units = self.contract(self.hub, "Vault"), dollars * USD
        await wallet.send(
            transaction("DevToken", token, "mint", wallet.address, units),
            transaction("DevToken", token, "approve", vault, units),
            transaction("Vault", vault, "deposit_for", account, token, units),
        )

    async def report_price(self, price_usd: int) -> int:
        """Publish ether at the first venue, as observed one block earlier, and return the block."""
        self.books["ETH"] = price_usd * 10**8
        answer = price_usd * 10**8, int(clock.now()) - BLOCK_S
        report = transaction("DevFeed", self.feeds["ETH"], "report", *answer)
        return (await self.wallets[self.venues[0]].send(report))[0].block


def run_planned[Network: PlannedNetwork, Result](
    net: Network, story: Callable[[Network], Awaitable[Result]]
) -> Result:
    """Return the result of a story on a deployed network, which the story funds and founds."""

    async def main() -> Result:
        async with AsyncExitStack() as stack:
            await net.start_chains(stack)
            if net.has_exchanges:
                write_private(EXCHANGES_FILE, SECTION)
                stack.enter_context(memory_books(net.books))
                stack.enter_context(keeper_requests_in_loop())
            await net.deploy()
            stack.push_async_callback(launch.stop_keepers, net.cluster)
            return await story(net)

    step_s = net.steps.step_s
    rig = virtual_keepers(
        start_s=clock.now() // step_s * step_s,  # every run has the same phase of finality
        has_sandbox=net.has_sandbox,
        has_operators=net.has_operators,
    )
    with scratch_folder(), rig as virtual:
        return trio.run(main, clock=virtual)
