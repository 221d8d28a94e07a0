"""`Protect` beside real Aave, Morpho, Uniswap, Across and USDC, for many quick transactions.

    deploy(anvil) ─▶ Deployment, with the chain's state ─▶ OrderChain: a fresh copy on revm

The owner has a loan of 100,000 USDC against 70 WETH at each venue, and reserves of every kind.
A bystander has the same, and has given the same approvals.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from coincurve import PrivateKey

from keeper.bridges.port import BridgeCall
from keeper.chain.port import BlockRef, Call, Log
from keeper.common.abi import address, calldata, decode_output
from keeper.common.units import BlockNumber, ChainId
from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness
from keeper.devnet.protocols.aave import deploy_aave
from keeper.devnet.protocols.uniswap import deploy_uniswap
from keeper.guard.adapters.hyperliquid_deposits import FORWARDER, HYPEREVM_DOMAIN, hook_data
from keeper.guard.orders import calls, reads
from keeper.guard.orders.errors import OrderProblem, problem_of
from keeper.guard.orders.model import (
    PRICE_SCALE,
    ZERO,
    BridgeKind,
    BridgeOrder,
    Funds,
    Loan,
    Order,
    OrderAction,
    OrderLimits,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
    Terms,
)
from keeper.guard.orders.typed_data import digest
from keeper.venues.routes.port import Swap
from tests.support.anvil import chain_of
from tests.support.bridges.across import deploy_across, spoke
from tests.support.chains.revm_chain import Swift, revm
from tests.support.chains.saved_chains import SavedChain
from tests.support.contracts import Reverted
from tests.support.guard.orders import deploy_protect, deploy_stata, deploy_usdc
from tests.support.protocols.aave_vault import save
from tests.support.protocols.lending import CACHE, E8, ETHER, PRICE, USD, fetched
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.stand_in_tokens import compiled

CHAIN, REMOTE, REMOTE_DOMAIN = ChainId(31545), ChainId(31546), 6
ADMIN, OWNER, KEEPER, BYSTANDER, STRANGER = range(5)
"""Indexes of the chain's accounts."""
DAY = 86_400
FALLEN = 1_800
"""The price of WETH at which the health factor is 1.046 at Aave and 1.084 at Morpho."""
PROTECT = calls.contract_address()
HOSTILE = Path(__file__).parents[2] / "contracts" / "hostile"
Step = tuple[bytes, bytes, bool]
"""A call of `Puppet`: the target, the data, and whether it must succeed."""


def with_terms[OrderT: Order](order: OrderT, **changes: Any) -> OrderT:
    return replace(order, terms=replace(order.terms, **changes))


def with_limits[OrderT: Order](order: OrderT, **changes: Any) -> OrderT:
    return with_terms(order, limits=replace(order.terms.limits, **changes))


@contextmanager
def refused(problem: OrderProblem) -> Iterator[None]:
    """Expect the contract to revert for this reason."""
    with pytest.raises(Reverted) as raised:
        yield
    assert problem_of(str(raised.value)) == problem, raised.value


@dataclass(frozen=True)
class Delivery:
    """What a bridge's own log promises: at least `amount` for `recipient`.

    `destination` is a domain or a chain id. Only `caller` may deliver it, unless that is zero.
    """

    destination: int
    recipient: bytes
    amount: int
    caller: bytes = ZERO
    hook: bytes = b""
    refund_to: bytes = ZERO


@dataclass(frozen=True)
class Deployment:
    """The contracts' addresses by name, and the chain on which they are deployed."""

    at: Mapping[str, bytes]
    accounts: Sequence[bytes]
    keys: Sequence[bytes]
    market: tuple[Any, ...]
    market_id: bytes
    time: int
    saved: SavedChain

    def funds(self, name: str, venue: str = "aave") -> Funds:
        """Return a token, "a_usdc", "vault", or the "collateral" at a venue."""
        at = self.at
        if name == "a_usdc":
            return Funds(Source.A_TOKEN, at["usdc"], at["a_usdc"], at["aave"])
        if name == "vault":
            return Funds(Source.SHARES, at["usdc"], at["vault"], ZERO, PRICE_SCALE * 99 // 100)
        if name == "collateral":
            share = at["a_weth"] if venue == "aave" else ZERO
            return Funds(Source.COLLATERAL, at["weth"], share, at[venue])
        return Funds(Source.TOKEN, at[name])

    def terms(self, funds: Funds, unit: int, **changes: Any) -> Terms:
        """Return terms for the keeper: $60,000 a day, $150,000 in all, and a fee of $5 + 0.1 %."""
        dollar = ETHER // PRICE if funds.asset == self.at["weth"] else USD
        limits = OrderLimits(60_000 * dollar, 150_000 * dollar, 5 * unit, 1_000)
        owner, executors = self.accounts[OWNER], (self.accounts[KEEPER], self.at["puppet"])
        terms = Terms(CHAIN, owner, executors, funds, limits, self.time + 30 * DAY)
        return replace(terms, **changes)

    def protection(
        self, funds: str = "usdc", venue: str = "aave", token: str = "usdc", **changes: Any
    ) -> ProtectionOrder:
        """Return an order that applies below 1.12 and up to 1.5, with 1 % of slippage."""
        market = self.market_id if venue == "morpho" else bytes(32)
        order = ProtectionOrder(
            self.terms(self.funds(funds, venue), ETHER // PRICE if token == "weth" else USD),
            Loan(self.at[venue], self.accounts[OWNER], market),
            OrderAction.SUPPLY if token == "weth" else OrderAction.REPAY,
            self.at[token],
            below_ppm=1_120_000,
            above_ppm=1_500_000,
            slippage_ppm=10_000,
            price_pool=self.at["aave"] if venue == "aave" or funds == "usdt" else ZERO,
        )
        return replace(order, **changes)

    def bridging(self, bridge: str, funds: str = "usdc") -> BridgeOrder:
        """Return an order for "cctp", "across" or "hyperliquid", for transfers from $100."""
        terms = self.terms(self.funds(funds), USD)
        order = BridgeOrder(terms, BridgeKind.CCTP, self.at[bridge], REMOTE, 100 * USD)
        if bridge == "across":
            return replace(order, kind=BridgeKind.ACROSS, output_token=b"\x0a" * 20)
        if bridge == "cctp":
            return replace(order, domain=REMOTE_DOMAIN)
        return replace(
            order, destination=ChainId(999), domain=HYPEREVM_DOMAIN, forwarder=FORWARDER,
            hook=hook_data(terms.owner),
        )  # fmt: skip

    def uniswap(self, executor: bytes, sold: str = "weth", bought: str = "usdc") -> list[Swap]:
        """Return a swap of all that the sandbox holds."""
        trade = (self.at[sold], self.at[bought], 500, calls.sandbox_of(executor), 0, 0, 0)
        function = "exactInputSingle((address,address,uint24,address,uint256,uint256,uint160))"
        return [Swap(self.at[sold], self.at["router"], calldata(function, trade), 4 + 4 * 32)]


async def _deploy_hostile(harness: ContractHarness, name: str) -> Contract:
    return await harness.deploy(*compiled((HOSTILE / f"{name}.vy").read_text()))


async def deploy(binary: Path) -> Deployment:
    """Deploy everything, with WETH at the price `FALLEN`."""
    async with chain_of(binary, CHAIN) as anvil:
        harness = ContractHarness(anvil)
        weth, feed = await harness.token("WETH", 18), await harness.feed(PRICE * E8)
        usdt, dollar = await _deploy_hostile(harness, "MoodyToken"), await harness.feed(E8)
        with fetched():
            aave, usdc = await deploy_aave(harness, CACHE), await deploy_usdc(harness)
            weth9, across = await deploy_across(harness, "WETH9"), await spoke(harness)
            morpho = await deploy_morpho(harness, usdc, weth, 5_000_000 * USD, CACHE)
            dex = await deploy_uniswap(harness, weth.address, CACHE)
            await aave.list_reserve(usdc, dollar, (0, 0, 0))
            vault = await deploy_stata(aave, usdc)
        await aave.list_reserve(weth, feed, (8000, 8300, 10500))
        await aave.list_reserve(usdt, dollar, (0, 0, 0))
        await aave.oracle.tx("setAssetSources", [weth9.address], [feed.address])
        await aave.lend(usdc, 5_000_000 * USD)
        await morpho.price(ETHER, PRICE * USD)
        await dex.add_pool((usdc, weth), (50_000_000 * USD, 50_000_000 * ETHER // FALLEN))
        cctp = await harness.deploy_own("DevCctp", 0, usdc.address, harness.deployer)
        await cctp.tx("addRemoteTokenMessenger", REMOTE_DOMAIN, b"\x01" * 32)
        named = {
            "protect": await deploy_protect(harness),
            "puppet": await _deploy_hostile(harness, "Puppet"),
            "hyperliquid": await harness.deploy_own("DevHookMessenger", usdc.address),
            "a_usdc": await aave.a_token(usdc), "a_weth": await aave.a_token(weth),
            "usdc": usdc, "usdt": usdt, "weth": weth, "weth9": weth9, "vault": vault, "feed": feed,
            "aave": aave.pool, "configurator": aave.configurator, "morpho": morpho.blue,
            "oracle": morpho.oracle, "router": dex.router02, "across": across, "cctp": cctp,
        }  # fmt: skip
        spender = named["protect"].address
        for user in (harness.accounts[OWNER], harness.accounts[BYSTANDER]):
            await aave.borrow(user, weth, 70 * ETHER, usdc, 100_000 * USD)
            await morpho.borrow(user, 70 * ETHER, 100_000 * USD)
            await aave.lend(usdc, 200_000 * USD, user)
            await save(vault, usdc, 200_000 * USD, user)
            await usdt.tx("mint", user, 200_000 * USD)
            await weth.tx("mint", user, 100 * ETHER)
            await morpho.blue.tx("setAuthorization", spender, True, sender=user)
            for name in ("usdc", "usdt", "weth", "a_usdc", "a_weth", "vault"):
                await named[name].tx("approve", spender, MAX_UINT, sender=user)
        for token, amount in ((usdc, 10**9 * USD), (usdt, 10**9 * USD), (weth, 10**6 * ETHER)):
            await token.tx("mint", named["puppet"].address, amount)
        await feed.tx("set_answer", FALLEN * E8)
        await morpho.price(ETHER, FALLEN * USD)
        at = {name: contract.raw for name, contract in named.items()}
        at["debt"] = address(await aave.pool.call("getReserveVariableDebtToken", usdc.address))
        head = await anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
        return Deployment(
            at,
            [address(account) for account in harness.accounts],
            [anvil.key(index) for index in range(len(harness.accounts))],
            morpho.market,
            morpho.id,
            int(head["timestamp"], 16),
            await SavedChain.of(anvil),
        )


class OrderChain:
    """A copy of a deployment on revm. A transaction that reverts raises `Reverted`."""

    def __init__(self, deployment: Deployment, chain: int = CHAIN) -> None:
        self.deployment, self.at, self.accounts = deployment, deployment.at, deployment.accounts
        self.owner, self.keeper = self.accounts[OWNER], self.accounts[KEEPER]
        self.env = Swift(id=chain, time=deployment.time + 1)
        for account, saved in deployment.saved.accounts.items():
            code = bytes.fromhex(saved["code"][2:]) or None
            info = revm.AccountInfo(nonce=saved["nonce"], code=code)
            self.env.evm.insert_account_info(account, info)
            self.env.evm.set_balance(account, int(saved["balance"], 16))
            for slot, value in saved["storage"].items():
                self.env.evm.insert_account_storage(account, int(slot, 16), int(value, 16))

    def _address(self, who: str | int | bytes) -> bytes:
        if isinstance(who, bytes):
            return who
        return self.at[who] if isinstance(who, str) else self.accounts[who]

    def transact(self, call: BridgeCall, sender: str | int | bytes = KEEPER) -> list[Log]:
        """Send a transaction, and return its logs."""
        if sender == "puppet":
            self.teach(3, [(call.to, call.data, True)])
            return self.transact(BridgeCall(CHAIN, self.at["puppet"], calldata("play(uint256)", 3)))
        _, logs = self.env.send(call.to, call.data, self._address(sender), call.value)
        block = BlockRef(CHAIN, BlockNumber(self.env.block), bytes(32))
        return [Log(block, index, bytes(32), *log) for index, log in enumerate(logs)]

    def send(self, sender: str | int | bytes, to: str, function: str, *args: Any) -> None:
        """Call a function of a named contract."""
        self.transact(BridgeCall(CHAIN, self.at[to], calldata(function, *args)), sender)

    def output(self, call: Call) -> bytes:
        """Return a read's output."""
        return self.env.send(call.to, call.data, self.accounts[STRANGER])[0]

    def read(self, to: str, function: str, *args: Any, word: int = 0) -> int:
        """Return one word of a function's result."""
        output = self.output(Call(self.at[to], calldata(function, *args)))
        return int.from_bytes(output[32 * word : 32 * word + 32], "big")

    def balance(self, token: str, who: str | int | bytes = OWNER) -> int:
        return self.read(token, "balanceOf(address)", self._address(who))

    def position(self, venue: str, who: int = OWNER) -> tuple[int, int]:
        """Return a loan's WETH collateral and USDC debt."""
        if venue == "aave":
            return self.balance("a_weth", who), self.balance("debt", who)
        market, user = self.deployment.market_id, self.accounts[who]
        accrue = "accrueInterest((address,address,address,address,uint256))"
        self.send(STRANGER, "morpho", accrue, self.deployment.market)
        shares, collateral = (
            self.read("morpho", "position(bytes32,address)", market, user, word=n) for n in (1, 2)
        )
        assets, total = (self.read("morpho", "market(bytes32)", market, word=n) for n in (2, 3))
        return collateral, -(-shares * (assets + 1) // (total + 10**6))

    @property
    def price(self) -> int:
        """Dollars for one WETH."""
        return self.read("feed", "latestAnswer()") // E8

    def price_steps(self, dollars: int) -> list[Step]:
        """Return the calls that set the price of WETH at both venues."""
        scaled = dollars * USD * PRICE_SCALE // ETHER
        return [
            (self.at["feed"], calldata("set_answer(int256)", dollars * E8), True),
            (self.at["oracle"], calldata("setPrice(uint256)", scaled), True),
        ]

    def set_price(self, dollars: int) -> None:
        """Set the price of WETH at both venues."""
        for target, data, _ in self.price_steps(dollars):
            self.transact(BridgeCall(CHAIN, target, data), ADMIN)

    def health(self, venue: str) -> float:
        collateral, debt = self.position(venue)
        limit = collateral * self.price * (0.83 if venue == "aave" else 0.86) / ETHER
        return limit * USD / debt if debt else float("inf")

    def signed[OrderT: Order](self, order: OrderT) -> SignedProtectOrder[OrderT]:
        key = self.deployment.keys[self.accounts.index(order.terms.owner)]
        signature = PrivateKey(key).sign_recoverable(digest(order), hasher=None)
        return SignedProtectOrder(order, signature)

    def protect(
        self, order: ProtectionOrder, amount: int, sender: str | int = KEEPER, **choices: Any
    ) -> reads.Use | None:
        """Sign and use a protection order."""
        choices = {"deadline": self.env.now} | choices
        call = calls.protect_call(self.signed(order), amount, **choices)
        return reads.used(self.transact(call, sender)[-1])

    def bridge(
        self, order: BridgeOrder, amount: int, sender: str | int = KEEPER, **choices: Any
    ) -> list[Log]:
        """Sign and use a bridge order."""
        count = reads.last_transfer(self.output(reads.last_transfer_read(order))).count
        usual = {"deadline": self.env.now, "count": count, "bridge_fee": 0, "fill_window_s": 600}
        call = calls.bridge_call(self.signed(order), amount, **(usual | choices))
        return self.transact(call, sender)

    def deliveries(self, logs: Iterable[Log]) -> list[Delivery]:
        """Return the transfers that the bridges logged."""
        found = []
        for log in logs:
            if log.address == self.at["across"]:
                types = ["bytes32"] * 2 + ["uint256"] * 5 + ["bytes32"] * 2 + ["bytes"]
                _, _, _, amount, _, _, _, to, caller, hook = decode_output(types, log.data)
                chain, depositor = int.from_bytes(log.topics[1], "big"), log.topics[3][12:]
                found.append(Delivery(chain, to[12:], amount, caller[12:], hook, depositor))
            elif log.address == self.at["cctp"]:
                (sent,) = decode_output(["bytes"], log.data)
                amount, fee = (int.from_bytes(sent[at : at + 32], "big") for at in (216, 280))
                domain = int.from_bytes(sent[8:12], "big")
                found.append(Delivery(domain, sent[196:216], amount - fee, sent[120:140]))
            elif log.address == self.at["hyperliquid"]:
                types = ["uint256", "uint32", "bytes32", "bytes32", "uint256", "bytes"]
                amount, domain, to, caller, fee, hook = decode_output(types, log.data)
                found.append(Delivery(domain, to[12:], amount - fee, caller[12:], hook))
        return found

    def available(self, order: Order) -> reads.Available:
        """Read an order's funds. As in the guard, a read that reverts has no output."""
        outputs = []
        for call in reads.funds_reads(order):
            try:
                outputs.append(self.output(call))
            except Reverted:
                outputs.append(b"")
        return reads.available(order, outputs)

    def standing(self, order: Order) -> reads.Standing:
        signed = self.signed(order)
        return reads.standing(signed, self.output(reads.standing_read(signed)), self.env.now)

    def teach(self, number: int, steps: Iterable[Step]) -> None:
        """Give the puppet a script. It plays 0 for unknown calls, and 2 as a token's hook."""
        self.send(STRANGER, "puppet", "learn(uint256,(address,bytes,bool)[])", number, list(steps))

    def greedy_swap(
        self, order: ProtectionOrder, output: int, sender: bytes = b"", extra: Iterable[Step] = ()
    ) -> list[Swap]:
        """Return a swap in which the puppet keeps all of the input and pays this output."""
        asset, puppet = order.terms.funds.asset, self.at["puppet"]
        sandbox = calls.sandbox_of(sender or self.keeper)
        pay = calldata("transfer(address,uint256)", sandbox, output)
        self.teach(1, [*extra, (order.token, pay, True)])
        return [
            Swap(asset, asset, calldata("transfer(address,uint256)", puppet, 0), 36, puppet),
            Swap(asset, puppet, calldata("play(uint256)", 1)),
        ]
