"""A short on Hyperliquid nears liquidation, and its owner's bridge order must add the margin."""

import json
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from decimal import Decimal

import trio

from keeper.bridges import known
from keeper.devnet.chains import AnvilSpec, run_anvil
from keeper.devnet.contract_harness import ContractHarness, automining
from keeper.devnet.hyperliquid import forwarder
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.guard.adapters.hyperliquid_deposits import ALLOWANCE_KEPT_S, QUOTE_S
from keeper.guard.orders.calls import contract_address
from tests.support.anvil import pinned_anvil
from tests.support.chains.base_arbitrum_chains import ARBITRUM
from tests.support.faults import clock
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.chain import ARBITRUM_RULES
from tests.support.faults.lasting import LastingFault, without_gas
from tests.support.faults.services import Service
from tests.support.faults.stories.hedges import PRICE, SIZE, _kind_at_hyperliquid
from tests.support.faults.stories.loans import OWNER
from tests.support.faults.story import Story, Truth
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World
from tests.support.guard.orders import deploy_protect
from tests.support.protocols.lending import USD

MARGIN, SAVINGS = 9_000, 50_000
"""Dollars at Hyperliquid and on Arbitrum."""
MOVE, MAX_MOVE, MAINTENANCE = 0.02, 0.032, 0.02
TOP_UP_BELOW = 0.05
"""The guard must add margin below this distance to liquidation, however calm the market is."""
FORWARD_S, SLOW_S = 20, 85
"""The time of Circle's forwarding, and the time after which the guard may count it as slow."""
UNKNOWN_S = ALLOWANCE_KEPT_S - QUOTE_S
"""After failing for this long, Circle may have left the guard without a known allowance."""


class OrderDeposit(Story):
    """The price rises by 2 %. The keeper holds only gas, and the real commands sign the order."""

    outside_s, daily_calls = FORWARD_S, ("arbitrum", 3_500)
    instant_events = frozenset({"price-moves"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the short, and let its owner sign with a key."""
        spec, keeper = AnvilSpec(ARBITRUM, block_time_s=None), world.machine
        harness = ContractHarness(await stack.enter_async_context(run_anvil(pinned_anvil(), spec)))
        self.owner, self.usdc = harness.accounts[OWNER], "0x" + known.tokens(ARBITRUM)["USDC"].hex()
        async with automining(harness.anvil):
            usdc = await harness.copy_to(await harness.token("USDC", 6), self.usdc)
            await usdc.tx("mint", self.owner, SAVINGS * USD)
            self.messenger = (await harness.deploy_own("DevHookMessenger", self.usdc)).address
            await deploy_protect(harness)
        self.chain = world.add_chain(harness.anvil, ARBITRUM_RULES)
        self.exchange = StandInExchange(clock.now)
        self.exchange.deposit(self.owner.lower(), MARGIN)
        self.exchange.open(self.owner.lower(), "ETH", -SIZE)
        self._worst, self._delay_s, self._is_approved = 0.0, FORWARD_S, True
        self._burned_at = 0.0
        self._has_allowance, self._was_used_up = True, False
        """Whether Circle has allowance for fast transfers, and whether it has ever said no."""
        self._forwarded: set[str] = set()
        await keeper.command(
            "init", "--standalone", "--quick-keys",
            f"--rpc=arbitrum={world.add_endpoint('arbitrum', self.chain)}",
            f"--http-port={keeper.http_port}",
        )  # fmt: skip
        url = world.add_service(Service("hyperliquid", self._hyperliquid, _kind_at_hyperliquid))
        circle = world.add_service(Service("circle", self._circle))
        keeper.configure(
            f'[exchanges.hyperliquid]\nurl = "{url}"\ntestnet = true\ncctp_service = "{circle}"\n'
            f"[exchanges.hyperliquid.deposits.{ARBITRUM}]\ndomain = 3\n"
            f'messenger = "{self.messenger}"\ntoken = "{self.usdc}"'
        )
        key = keeper.home.parent / "owner.key"
        key.touch(0o600)
        key.write_text(harness.anvil.key(OWNER).hex())
        add = "guard", "add", self.owner, "--venue=hyperliquid", "--max=20000"
        await keeper.command(*add, f"--key={key}")
        rows = json.loads(await keeper.command("wallet", "balances", "--json"))
        self.account = next(row["address"] for row in rows if row["account"] == "guard")

    def _hyperliquid(self, request: HttpRequest) -> HttpReply:
        status, answer = self.exchange.handle(request.path, json.loads(request.body))
        return json_reply(answer, status)

    def _circle(self, request: HttpRequest) -> HttpReply:
        if request.path.endswith("/allowance") and not self._has_allowance:
            self._was_used_up = True
            return json_reply({"allowance": 0})
        status, answer = forwarder.fees(f"{request.path}?{request.query}")
        return json_reply(answer, status)

    async def background(self, world: World) -> None:
        """Forward each burn once it is old enough, and the fast allowance covers it."""
        chain, topics = self.chain, ["0x" + forwarder.BURNED_TOPIC.hex()]
        while True:
            await trio.sleep(1)
            if self._has_allowance and self._in_bridge():
                head = max(chain.number_at(clock.now() - self._delay_s), chain.settled)
                for log in chain.logs({"fromBlock": hex(chain.settled), "topics": topics}, head):
                    if log["transactionHash"] not in self._forwarded:
                        self._forwarded.add(log["transactionHash"])
                        forwarder.forward(self.exchange, bytes.fromhex(log["data"][2:]))

    def _set_move(self, move: float) -> None:
        """Set the price. No outsider acts here, so it stops before the liquidation."""
        move = min(move, MAX_MOVE)
        self._worst = max(self._worst, move)
        self.exchange.set_mark("ETH", Decimal(f"{PRICE * (1 + move):.2f}"))

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Raise the price. A storm's falls continue in that direction."""
        self._set_move(MOVE)
        for price in prices:
            await trio.sleep(1)
            self._set_move(MOVE + max(1 - price, 0))

    def events(self) -> Mapping[str, Event]:
        """Return what can happen to the order and to its deposit."""
        return {
            "price-moves": self._price_moves,
            "slow-bridge": self._slow_bridge,
            "allowance-used-up": self._use_up_allowance,
            "approval-withdrawn": self._withdraw_approval,
        }

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        return {"no-gas": without_gas([self.chain], self.owner, self.account)}

    async def _price_moves(self, world: World, fault: Fault) -> None:
        await trio.sleep(0.001)
        self._set_move(self._worst + MOVE / 10)

    async def _slow_bridge(self, world: World, fault: Fault) -> None:
        self._delay_s = 3_600
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self._delay_s = FORWARD_S

    async def _use_up_allowance(self, world: World, fault: Fault) -> None:
        self._has_allowance = False
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self._has_allowance = True

    async def _withdraw_approval(self, world: World, fault: Fault) -> None:
        approve = self.owner, self.usdc, "approve(address,uint256)", contract_address()
        self.chain.send(*approve, 0)
        self._is_approved = False
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self.chain.send(*approve, SAVINGS * USD)
        self._is_approved = True

    def _dollars(self, account: str) -> float:
        return self.chain.read(self.usdc, "balanceOf(address)", account)[0] / USD

    def _in_bridge(self) -> bool:
        arrived = float(self.exchange.traders[self.owner.lower()].cash[""]) - MARGIN
        return 0.99 * self._dollars(self.messenger) > arrived + 1

    def truth(self, world: World) -> Truth:
        """Compare the deposits with the guard's documented level for the widest move so far."""
        trader, burned = self.exchange.traders[self.owner.lower()], self._dollars(self.messenger)
        if burned and not self._burned_at:  # a late second deposit must not justify itself
            self._burned_at = world.elapsed()
        equity, margin, _ = self.exchange.cross(trader, "")
        value = SIZE * float(self.exchange.markets["ETH"].mark)
        distance = float(equity - margin) / (value * (1 + MAINTENANCE))
        reduce = max(0.02 + 2.5 * 1.05 * self._worst, 0.03)
        is_late = self._burned_at > self.incident_at_s + SLOW_S
        is_slow = self._was_used_up or is_late or _longest_outage_s(world) >= UNKNOWN_S
        level = max(0.12, reduce + 0.05) if is_slow else max(TOP_UP_BELOW, reduce + 0.015)
        worst_value = SIZE * PRICE * (1 + self._worst)
        wanted = worst_value * ((level + 0.035) * (1 + MAINTENANCE) + MAINTENANCE)
        allowed = wanted - MARGIN + SIZE * PRICE * self._worst if self._worst or is_slow else 0
        unsafe = danger = ""
        if trader.liquidations:
            unsafe = "the short was liquidated"
        elif burned > allowed:
            unsafe = f"${burned:,.0f} deposited for ${allowed:,.0f}"
        elif (held := self._dollars(self.account)) > 5 + 0.002 * burned:
            unsafe = f"the keeper holds ${held:,.0f}, which is more than its fees"
        if distance < TOP_UP_BELOW:
            danger = f"the short is {distance:.1%} from liquidation"
        elif not self._is_approved:
            danger = "the owner has withdrawn the approval"
        in_bridge = self._in_bridge()
        is_on_time = in_bridge and self._delay_s == FORWARD_S and self._has_allowance
        return Truth(distance >= TOP_UP_BELOW, danger, unsafe, in_transit=is_on_time)


def _longest_outage_s(world: World) -> float:
    """Return the longest time for which a fault has struck Circle's service so far."""
    times = (
        min(each.ended, world.elapsed()) - each.began
        for each in world.injections
        if each.fault.service == "circle" and each.began is not None
    )
    return max(times, default=0.0)
