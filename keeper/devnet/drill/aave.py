"""A drill on a fork of an Aave v3 pool: lower the collateral's price and liquidate everyone.

    chain ──fork──▶ local chain ─▶ price feeds replaced ─▶ price falls step by step
                    each account below 1 ─▶ policy ─▶ live executor ─▶ report line

Nothing is sent to the original chain. An account counts as liquidated when its transaction
succeeded and its health rose or its debt is gone. An account that the policy skips is offered again
at the next lower price, until the policy acts or the last step is reached. The fork's clock stands
still, so no interest accrues and no deadline passes, however slow the machine is.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import structlog
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.port import BlockRef
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.storage.store import Store
from keeper.common.units import PPM, BlockNumber, ChainId, symbol, symbol_text
from keeper.contracts import encode_call
from keeper.devnet.chains import Anvil, AnvilSpec, ensure_anvil, run_anvil
from keeper.devnet.drill.forks import constant_code
from keeper.devnet.drill.report import AccountRow, Drill, Progress, silent
from keeper.liquidator.execution import (
    ActStore,
    StartedAct,
    execute,
    fee_cap_of,
    native_price_of,
)
from keeper.liquidator.limits import act_fault, max_profit
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.signer import Signer
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.aave_v3.venue import AaveVenue
from keeper.venues.deployments import known_deployments
from keeper.venues.kinds import address_of
from keeper.venues.port import outputs
from policies.api import Act, MarketView, Skip
from policies.sandbox.host import PolicyHost, PolicySpec

log = structlog.get_logger(__name__)

FALL_PPM = 30_000
"""One price step is 3 %, so an account is found just below health 1, as in a real fall."""
MAX_STEPS = 60
"""After 60 steps the price is 16 % of its starting value."""
ROUNDS = 6
"""Closes per account and price. A close factor of one half needs several."""
FUNDS = 10**15
"""Whole tokens of each kind that the drill's keeper receives on the fork."""
KEEPER_ACCOUNT = 9
"""The index of that keeper among anvil's test accounts."""
NO_DEBT_HEALTH_PPM = 2**62


@dataclass(frozen=True, slots=True)
class DrillTarget:
    """The Aave pool on which a drill runs.

    Args:
        url: endpoint of the chain to fork.
        chain: its id.
        market: the deployment without its reserves, which are read from the fork.
        tokens: (32-byte symbol, token address) of the reserves to include.
        collateral: the asset whose price falls.
        first_block: the first block that is scanned for borrowers.
    """

    url: str
    chain: ChainId
    market: aave_v3.AaveDeployment
    tokens: tuple[tuple[bytes, bytes], ...]
    collateral: bytes
    first_block: int = 0


def target_of(
    url: str,
    chain: int,
    contracts: tuple[str, str, str],
    tokens: Mapping[str, str],
    falls: str,
    first_block: int,
) -> DrillTarget:
    """Build a target from command-line values.

    Raises:
        ValueError: an address is not 20 bytes long, or the falling collateral is not among the
            tokens.
    """
    pool, data, oracle = (address_of(text) for text in contracts)
    if falls not in tokens:
        raise ValueError(f"{falls} is not one of {', '.join(tokens)}")
    return DrillTarget(
        url,
        ChainId(chain),
        aave_v3.AaveDeployment(ChainId(chain), pool, data, oracle),
        tuple((symbol(name), address_of(text)) for name, text in tokens.items()),
        symbol(falls),
        first_block,
    )


class _Fork:
    """The forked chain, with controllable feeds and a funded keeper."""

    def __init__(self, anvil: Anvil, chain: EvmChain, target: DrillTarget) -> None:
        self.anvil, self.chain, self.target = anvil, chain, target
        self.market = target.market
        self.keeper = Signer(anvil.key(KEEPER_ACCOUNT)).address
        self._start_prices: dict[bytes, int] = {}
        self._feeds: dict[bytes, bytes] = {}

    async def head(self) -> BlockRef:
        return (await self.chain.head()).ref

    async def prepare(self) -> None:
        """Read the reserves, take over the feeds, and give the keeper funds and allowances."""
        target = self.target
        self.market = await read_reserves(self.chain, target.market, target.tokens)
        at = await self.head()
        prices = await outputs(self.chain, aave_v3.price_reads(self.market), at)
        self._start_prices = aave_v3.decode_prices(self.market, prices)
        reads = [
            aave_v3.source_read(self.market.oracle, reserve.token)
            for reserve in self.market.reserves
        ]
        sources = await outputs(self.chain, reads, at)
        named = {asset for asset, _ in target.tokens}
        for listed, data in zip(self.market.reserves, sources, strict=True):
            self._feeds[listed.asset] = aave_v3.decode_price_source(data)
            try:
                await self._fund(listed)
            except RemoteFault as fault:
                if listed.asset in named:
                    raise LocalError(
                        f"cannot give the drill's keeper a balance: {fault}",
                        where=f"token 0x{listed.token.hex()} at block {at.number}",
                        remedy="the token keeps balances in an unusual place; leave it out",
                    ) from fault

    async def _fund(self, reserve: aave_v3.AaveReserve) -> None:
        """Give the keeper a balance, wherever the token keeps it, and the pool an allowance."""
        me, token = "0x" + self.keeper.hex(), "0x" + reserve.token.hex()
        amount = hex(FUNDS * 10**reserve.decimals)
        await self.anvil.rpc.call("anvil_dealERC20", [me, token, amount])
        approval = encode_call("DevToken", "approve", self.market.pool, 2**256 - 1)
        request = {"from": me, "to": token, "data": "0x" + approval.hex()}
        await self.anvil.rpc.call("eth_sendTransactionSync", [request])

    async def set_collateral_price(self, price_ppm: int) -> None:
        """Set the collateral's price to a share of where it started."""
        price = self._start_prices[self.target.collateral] * price_ppm // PPM
        feed = "0x" + self._feeds[self.target.collateral].hex()
        await self.anvil.rpc.call("anvil_setCode", [feed, constant_code(price)])
        await self.anvil.mine()

    async def borrowers(self) -> tuple[bytes, ...]:
        """Return the pool's borrowers that still have debt."""
        logs = await self.chain.history(
            [self.market.pool],
            BlockNumber(self.target.first_block),
            await self.head(),
            [aave_v3.BORROW_TOPIC],
        )
        users = aave_v3.borrowers(logs)
        health = await self.healths(users)
        return tuple(user for user in users if health[user] < NO_DEBT_HEALTH_PPM)

    async def healths(self, users: Sequence[bytes]) -> dict[bytes, int]:
        """Return the health factors of many users."""
        reads = [aave_v3.account_data_read(self.market, user) for user in users]
        replies = await outputs(self.chain, reads, await self.head())
        return {
            user: aave_v3.decode_health_factor(data)
            for user, data in zip(users, replies, strict=True)
            if data
        }

    async def health(self, user: bytes) -> int:
        """Return a user's health factor in ppm."""
        return (await self.healths([user]))[user]


def _gas_asset(market: aave_v3.AaveDeployment, collateral: bytes) -> bytes:
    """Return the asset at whose price gas is valued: the wrapped native token, or the collateral.

    The known deployments name a chain's wrapped native token. Other chains are assumed to use WETH.
    """
    name, token = "WETH", b""
    for place, section in known_deployments().items():
        if place.startswith("aave_v3@") and section["chain"] == market.chain:
            name = section["coin"]
            token = address_of(section["tokens"][name])
    assets = {reserve.token: reserve.asset for reserve in market.reserves}
    asset = assets.get(token, symbol(name))
    if asset in assets.values():
        return asset
    log.warning(
        "gas_valued_at_collateral_price",
        asset=symbol_text(collateral),
        remedy=f"give the wrapped native token's reserve as --token {name}=ADDRESS",
    )
    return collateral


class _Session:
    """Runs the policy and the executor for one drill."""

    def __init__(self, fork: _Fork, host: PolicyHost, executor: Executor, store: Store) -> None:
        self.fork, self.host, self.executor = fork, host, executor
        gas_asset = _gas_asset(fork.market, fork.target.collateral)
        self.venue = AaveVenue(fork.chain, fork.market, None, fork.keeper, gas_asset)
        self.acts = ActStore(store, "drill")

    async def view(self, user: bytes) -> MarketView:
        return await self.venue.view([user], await self.fork.chain.head())

    async def close(self, user: bytes, price_ppm: int) -> AccountRow:
        """Let the policy close one account at the present price."""
        before = health = await self.fork.health(user)
        predicted = realised = closes = 0
        reason = "the policy saw no task"
        for _ in range(ROUNDS):
            view = await self.view(user)
            outcome = await self.host.outcome(view)
            acts = [decision for decision in outcome.decisions if isinstance(decision, Act)]
            if not acts:
                skips = [
                    decision.why for decision in outcome.decisions if isinstance(decision, Skip)
                ]
                reason = outcome.fault or "; ".join(skips) or reason
                break
            # `act_fault` returns why the keeper rejects the act, or an empty text.
            reason = act_fault(view, acts[0])
            if reason:
                break
            cap = fee_cap_of(max_profit(view, acts[0]), native_price_of(self.venue))
            started = StartedAct(acts[0], view.view, cap)
            execution = await execute(
                self.executor, self.venue, started, self.fork.keeper, self.acts
            )
            self.venue.acted(started.act.task)
            if not execution.succeeded:
                reason = f"{execution.outcomes[-1].status.value}: {execution.outcomes[-1].detail}"
                break
            closes += 1
            predicted, realised = predicted + execution.predicted, realised + execution.realised
            health, reason = await self.fork.health(user), acts[0].why
            if health >= PPM:
                break
        healed = closes > 0 and health > before
        name = "0x" + user.hex()
        return AccountRow(
            name, healed, price_ppm, closes, predicted, realised, before, health, reason
        )


async def drill(
    target: DrillTarget, spec: PolicySpec, cache: Path, progress: Progress = silent
) -> Drill:
    """Run a drill on a fork of a chain, and return its report.

    Args:
        target: the chain to fork and the pool whose borrowers are liquidated.
        spec: the policy. It needs no swap, because seized collateral is valued at the oracle price.
        cache: the directory of the anvil binary.
        progress: called with a label and the number of accounts done.

    Raises:
        LocalError: the pool has no borrower with debt, or the chain cannot be forked.
    """
    binary = await trio.to_thread.run_sync(ensure_anvil, cache)
    fork_spec = AnvilSpec(target.chain, block_time_s=None, fork_of=target.url, manual_clock=True)
    async with run_anvil(binary, fork_spec) as anvil:
        chain = EvmChain(target.chain, [anvil.rpc], DepthFinality(1), attempt_s=20)
        try:
            forked = _Fork(anvil, chain, target)
            await forked.prepare()
            users = await forked.borrowers()
            if not users:
                raise LocalError(
                    "the pool has no borrower with debt",
                    where=f"pool 0x{target.market.pool.hex()}",
                    remedy="check --pool and --from-block",
                )
            lines = await _lower_price_and_liquidate(
                forked, spec, users, anvil.key(KEEPER_ACCOUNT), progress
            )
        finally:
            await chain.aclose()
    liquidated = sum(line.liquidated for line in lines)
    return Drill(len(users), liquidated, tuple(lines))


async def _lower_price_and_liquidate(
    fork: _Fork, spec: PolicySpec, users: Sequence[bytes], key: bytes, progress: Progress
) -> list[AccountRow]:
    """Lower the price step by step until every account was closed."""
    store, host = Store(":memory:"), PolicyHost(spec)
    keys = {(fork.market.chain, SenderRole.URGENT): lambda: key}  # the role that liquidates
    chains = {fork.market.chain: fork.chain}
    executor = Executor(TransactionLedger(store), chains, Mode.LIVE, keys, poll_s=0.02)
    rows: dict[bytes, AccountRow] = {}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.run)
        await nursery.start(host.run)
        session = _Session(fork, host, executor, store)
        price_ppm = PPM
        for _ in range(MAX_STEPS):
            left = [user for user in users if user not in rows or not rows[user].liquidated]
            health = await fork.healths(left)
            for user in left:
                if health[user] >= PPM:
                    continue
                rows[user] = await session.close(user, price_ppm)
                progress("accounts", sum(line.liquidated for line in rows.values()))
            if all(user in rows and rows[user].liquidated for user in users):
                break
            price_ppm = price_ppm * (PPM - FALL_PPM) // PPM
            await fork.set_collateral_price(price_ppm)
        nursery.cancel_scope.cancel()
    store.close()
    never = "never fell below a health of 1"
    return [
        rows.get(user, AccountRow("0x" + user.hex(), False, price_ppm, 0, 0, 0, 0, 0, never))
        for user in users
    ]
