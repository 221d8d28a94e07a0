"""Guard margin accounts on Hyperliquid: read them, add margin, reduce and withdraw profit.

| action                             | signed by            | its outcome is found in     |
| transfer from the keeper's balance | the keeper           | the recipient's ledger      |
| deposit over CCTP                  | the keeper           | the recipient's ledger      |
| reduce-only order, or spot sale    | the agent wallet     | the order's status          |
| addition of isolated margin        | the agent wallet     | the answer                  |
| withdrawal of profit               | the account's key    | the account's ledger        |

The venue accepts each nonce of a signer once, so an action can safely be sent again.

The first dex is named "". The account's master approves it. In `STANDARD_MODES`, an address has
separate balances for spot and for each dex.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import trio

from keeper.bridges.known import CCTP_SERVICE
from keeper.bridges.services import Fetch, fetch_json
from keeper.common.errors import FlowkeeperError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.observed import Observed
from keeper.common.schedule import URGENT
from keeper.common.units import NO_DEBT, ChainId
from keeper.guard.adapters import hyperliquid_users as reads
from keeper.guard.adapters.hyperliquid_agents import check_approval, derive_agent
from keeper.guard.adapters.hyperliquid_deposits import DepositOrigin, HookDeposits, built_in_origins
from keeper.guard.adapters.hyperliquid_isolated import REMEDY, retained_by_cross
from keeper.guard.adapters.hyperliquid_outcomes import EXPIRY_S, HyperliquidOutcomes
from keeper.guard.adapters.hyperliquid_unguarded import UnguardedAccounts
from keeper.guard.margin import venue as base
from keeper.guard.margin.settings import TradingSection, section_of
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.venue import (
    ADD_MARGIN,
    ActionResponse,
    KeyCheck,
    SignedAction,
    account_name,
)
from keeper.guard.port import (
    AccountReading,
    FundingSource,
    RescueProgress,
    Reserve,
    VenueReading,
)
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.settings.keys import read_secret
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_key
from keeper.venues.hyperliquid import signing
from keeper.venues.hyperliquid.accounts import (
    SPOT,
    STANDARD_MODES,
    cross_account_of,
    master_of,
    parsing,
    read_all,
    read_user,
)
from keeper.venues.hyperliquid.client import MAINNET_URL, TESTNET_URL, HyperliquidClient
from keeper.venues.hyperliquid.markets import (
    MIN_ORDER,
    USDC,
    HyperliquidMarket,
    dex_of,
    wire,
    yearly_rates_of,
)
from keeper.venues.hyperliquid.trading import HyperliquidTrading
from keeper.venues.margin_account import ZERO, MarginAccount, MarginHolding, decimal_of
from keeper.venues.underlyings import traded_asset

ACTION_S, BALANCE_S, URGENT_BALANCE_S = 2, 60, 10
"""An action's expected duration, and the intervals between reads of the keeper's balance."""
CLOCK_SKEW_S = 10
"""The ledger is searched from this long before another keeper's burn, because clocks differ."""
ISOLATED = "isolated margin"
UNKNOWN_SIGNER = "does not exist"
"""Part of the venue's refusal of an agent wallet that was revoked or has expired."""


class HyperliquidSection(TradingSection, frozen=True):
    """`[exchanges.hyperliquid]`; `deposits` replaces the built-in CCTP chains."""

    testnet: bool = False
    cctp_service: str = CCTP_SERVICE
    deposits: dict[ChainId, DepositOrigin] | None = None


class HyperliquidVenue(base.MarginVenue):
    """The guarded accounts on Hyperliquid. `client` and `fetch` replace the network."""

    rejects_duplicates = True

    def __init__(
        self,
        context: base.VenueContext,
        client: HyperliquidClient | None = None,
        fetch: Fetch = fetch_json,
    ) -> None:
        super().__init__(context)
        section = self.section = section_of(HyperliquidSection, self.name, context.section)
        self.mainnet = not section.testnet
        url = section.url or (MAINNET_URL if self.mainnet else TESTNET_URL)
        self.client = client or HyperliquidClient(url)
        scope = keccak(url.encode()).hex()[:16]  # a URL can contain credentials
        self._users = reads.HyperliquidUsers(
            self.client, self.name, self.clock, context.store, scope
        )
        self._unguarded = UnguardedAccounts(self.client, self._users, self.name)
        self._outcomes = HyperliquidOutcomes(self.client, self._users, self.clock)
        origins = (
            (built_in_origins() if self.mainnet else {})
            if section.deposits is None
            else section.deposits
        )
        self._deposits = HookDeposits(origins, section.cctp_service, context.evm, fetch)
        self._keeper = context.evm.funding_address.lower()
        self._operator_key, self._nonce = b"", 0
        self._profit_key: signing.TransferSigner | str = "move_profit has no key_file"
        self._balances = Observed(self._read_balances, retry=URGENT)

    async def run_in_background(self) -> None:
        """Renew the answers that rarely change."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._users.renewals.run)
            await self._deposits.renewals.run()

    def trading(self, account: GuardedAccount) -> HyperliquidTrading:
        """Return the reader of an account's books, fills and resting orders."""
        user = _user(account)
        return HyperliquidTrading(self.client, user, partial(self._users.spot_market, user))

    async def _open_keys(self) -> None:
        if self._operator_key:
            return
        self._operator_key = await trio.to_thread.run_sync(self.context.operator_key)
        if self.section.move_profit and self.section.move_profit.key_file:
            try:
                self._profit_key = signing.TransferSigner(
                    await trio.to_thread.run_sync(self._read_key)
                )
            except FlowkeeperError as error:
                self._profit_key = str(error)

    def _read_key(self) -> bytes:
        assert self.section.move_profit is not None
        path = self.context.home / Path(self.section.move_profit.key_file).expanduser()
        return read_secret(path, self.context.password)

    async def agent(self, salt: bytes) -> signing.AgentSigner:
        """Return the agent wallet whose key is derived from the operator key and a salt."""
        await self._open_keys()
        return derive_agent(self._operator_key, salt, mainnet=self.mainnet)

    async def _approval(self, user: str, *, needed: bool = False) -> KeyCheck:
        command = f"keeper guard key {self.name} --account {user}"
        if (stored := self.context.store.agents(self.name).get(user)) is None:
            return KeyCheck("the guard has no agent wallet for it", command, fatal=True)
        master, salt = stored
        agent = await self.agent(salt)
        return await check_approval(self._users, master, agent.address, command, needed=needed)

    async def check_keys(self, accounts: Sequence[GuardedAccount]) -> list[KeyCheck]:
        """Check the approvals of the agent wallets, and the key for withdrawals."""
        await self._open_keys()
        users = {_user(account) for account in accounts} & self.context.store.agents(
            self.name
        ).keys()
        checks = [await self._approval(user, needed=True) for user in sorted(users)]
        if self.section.move_profit and isinstance(self._profit_key, str):
            checks.append(
                KeyCheck(
                    self._profit_key, f"correct [exchanges.{self.name}.move_profit]", fatal=True
                )
            )
        return checks

    async def account_names(self, owner: bytes) -> list[str]:
        """Return the names of an address's own accounts with positions or coins."""
        accounts = await read_all(self.client, self.name, "0x" + owner.hex())
        return [
            account.name for account in accounts if account.exposure and "/" not in account.name
        ]

    async def master_of(self, user: str) -> str:
        """Return the address that approves agent wallets for an address, and recheck those."""
        stored = self.context.store.agents(self.name).get(user)
        # Earlier releases stored a vault as its own master.
        master = stored[0] if stored and stored[0] != user else await master_of(self.client, user)
        self._users.forget("extraAgents", master)
        return master

    async def _read_balances(self) -> dict[str, int]:
        mode = await self._users.cached("userAbstraction", reads.MODE_S, self._keeper)
        state = await read_user(self.client, self._keeper, mode, [""], spot=True)
        with parsing():
            perps = decimal_of(state.dexes[""]["withdrawable"]) if mode in STANDARD_MODES else ZERO
            # `micro` converts dollars to µUSD.
            return {"": micro(perps), SPOT: micro(state.balance(USDC)[1])}

    async def read(
        self, accounts: Sequence[GuardedAccount], rescues: Sequence[Rescue], *, urgent: bool
    ) -> VenueReading:
        """Read as every exchange does, and again with each new deposit of another keeper."""
        reading = await super().read(accounts, rescues, urgent=urgent)
        while foreign := self._foreign_deposit(reading):
            self._liquidated |= dict.fromkeys(reading.liquidations)
            rescues = [*(one for one in rescues if one.id != foreign.id), foreign]
            reading = await super().read(accounts, rescues, urgent=urgent)
        if ordered := self._deposits.orders():
            ordered.note_arrivals(reading.progress.values())
        return reading

    def _foreign_deposit(self, reading: VenueReading) -> Rescue | None:
        """Return a deposit that has no record, for the weakest account that its order serves."""
        ordered, found = self._deposits.orders(), []
        for deposit in ordered.unrecorded(reading.progress.values()) if ordered else ():
            if (key := deposit.rescue.account) not in self.latest:
                continue
            user = _user(self.latest[key][0])
            sent_s = min(deposit.sent_s, self._users.time_ms // 1000 - deposit.age_s)
            details = {
                "user": user,
                "since_ms": (sent_s - CLOCK_SKEW_S) * 1000,
                "standard": self._users.users[user].state.mode in STANDARD_MODES,
            }
            rescue = base.with_action(
                deposit.rescue, details, venue=self.name, health_ppm=self.state_of(key).health_ppm,
                began_s=int(self.clock()) - deposit.age_s,
            )  # fmt: skip
            found.append(rescue)
        return min(found, key=lambda rescue: rescue.health_ppm, default=None)

    async def read_accounts(
        self, accounts: Sequence[GuardedAccount], *, urgent: bool
    ) -> VenueReading:
        """Read as many addresses as fit into the rate limit, and the keeper's funds."""
        await self._open_keys()
        await self._users.load_markets()
        by_user: dict[str, list[GuardedAccount]] = defaultdict(list)
        for account in accounts:
            by_user[_user(account)].append(account)
        errors: dict[str, str] = {}
        if self._outcomes.take_settled():  # a transfer has ended, so the balances have changed
            self._balances.doubt()

        async def read_one(user: str, mode: str, dexes: list[str]) -> None:
            try:
                await self._users.read(user, mode, dexes)
            except RemoteFault as fault:
                errors[user] = str(fault)
            else:
                if any(account.key in legs for account in by_user[user]):
                    await self._unguarded.renew(user)

        # A change of mode can move a leg to the spot balances or to its own dex's account.
        legs: dict[bytes, list[str]] = {}
        for group in self.context.store.groups():
            for leg in group.legs:
                needs = legs.setdefault(leg.account, [])
                if leg.spot or ":" in group.asset_of(leg):
                    needs.append(SPOT if leg.spot else group.asset_of(leg))
        count, planned_reads = 0, []
        for user, user_accounts in by_user.items():
            try:
                mode, dexes, needed = "", list[str](), 1
                if count < reads.MAX_READS:
                    names = [account_name(account) for account in user_accounts]
                    names += [name for one in user_accounts for name in legs.get(one.key, ())]
                    mode, dexes, needed = await self._users.reads_for(user, names)
            except RemoteFault as fault:
                errors[user] = str(fault)
                continue
            if count + needed > reads.MAX_READS:
                errors[user] = (
                    f"Hyperliquid's rate limit fits {reads.MAX_READS} standard accounts per IP"
                    f" address; this one counts as {needed}, and {count} are in use"
                )
                continue
            count += needed
            planned_reads.append((user, mode, dexes))
        async with trio.open_nursery() as nursery:
            for job in planned_reads:
                nursery.start_soon(read_one, *job)
            nursery.start_soon(self._balances.refresh, URGENT_BALANCE_S if urgent else BALANCE_S)
            nursery.start_soon(lambda: self._deposits.refresh(urgent=urgent))
        reserves = self._deposits.reserves()
        reserves |= {
            self._reserve_id(dex): Reserve(_balance_name(dex), balance)
            for dex, balance in (self._balances.value or {}).items()
        }
        readings: dict[bytes, AccountReading | str] = {}
        for user, user_accounts in by_user.items():
            approval = None if user in errors else await self._approval(user)
            for account in user_accounts:
                readings[account.key] = (
                    errors[user] if approval is None else self._reading(account, approval, reserves)
                )
        return VenueReading(readings, reserves, pause_s=reads.POLL_S)

    def _reserve_id(self, dex: str) -> str:
        return f"{self.name}:{dex or 'perps'}"

    def _reading(
        self, account: GuardedAccount, approval: KeyCheck, reserves: dict[str, Reserve]
    ) -> AccountReading | str:
        name = account_name(account)
        user = self._users.users[_user(account)]
        markets = self._users.markets
        dex, mode = dex_of(name), user.state.mode
        agent_problem = f"{approval.text}; run `{approval.remedy}`" if approval.remedy else ""
        blocked, bad_key = (agent_problem, approval) if approval.fatal else ("", None)
        owned = [*user.accounts.values(), *self._unguarded.of(_user(account))]
        if name == SPOT:
            state = self.observe(user.accounts[SPOT], agent_problem, owned, bad_key)
            return AccountReading(state, (), state.sales(blocked))
        if dex not in markets.collateral or not (name in markets.by_coin or name.endswith("cross")):
            return f"{name} is not a market or a dex of {self.name}"
        cross_account = user.accounts[cross_account_of(name, mode, markets)]
        margin = user.accounts.get(name, MarginAccount(self.name, name, (), ZERO, isolated=True))
        margin = cross_account if name.endswith("cross") else margin
        advice = margin.unsupported or margin.mismatch or agent_problem
        state = self.observe(margin, advice, owned, bad_key)
        unusable = margin.unsupported or (blocked if margin.isolated else "")
        if markets.collateral[dex] != USDC:
            unusable = f"the margin of the dex {dex} is not USDC"
        # REPAY adds margin directly. TRANSFER only brings funds, which a later action adds.
        method = RescueMethod.TRANSFER if margin.isolated else RescueMethod.REPAY
        remote = (
            "" if self._keeper_key().address == self._keeper else "its key is in a remote signer"
        )
        unread = self._balances.schedule.failure
        sources = [
            FundingSource(
                method,
                f"send {origin}",
                _balance_name(origin),
                capacity=NO_DEBT,  # unlimited
                seconds=ACTION_S,
                reserve=self._reserve_id(origin),
                unusable=remote or (unread and f"its balance cannot be read: {unread}"),
                wording="" if margin.isolated else ADD_MARGIN,
            )
            for origin in ("", SPOT)
        ]
        # A CCTP deposit arrives on the first dex. One for another dex would be sent to spot.
        if cross_account.name == "cross":
            sources += self._deposits.sources(account, direct=not margin.isolated)
        sources = [replace(source, unusable=unusable or source.unusable) for source in sources]
        if margin.isolated:
            retained, warning = retained_by_cross(state, cross_account, user.state)
            sources = [
                replace(
                    one, retained=retained, minimum=max(one.minimum, retained),
                    minimum_advice=REMEDY if retained else "", warning=one.warning or warning,
                )
                for one in sources
            ]  # fmt: skip
            reserve = f"{self.name}:{_user(account)}:{cross_account.name}"
            reserves[reserve] = Reserve(
                f"free margin of {_user(account)[:8]}…", MarginState(cross_account).spare_margin()
            )
            sources.append(
                base.margin_source(
                    ISOLATED,
                    "the account's free margin",
                    ACTION_S,
                    reserve,
                    margin.unsupported or blocked,
                )
            )
        key = self._profit_key
        own_key = (
            not isinstance(key, str)
            and key.address == _user(account)
            and cross_account.name == "cross"
        )
        withdrawals = base.withdrawals_of(
            self.name, self.section.move_profit if own_key else None, state
        )
        return AccountReading(
            state, tuple(sources), state.reductions(blocked) + state.sales(blocked), withdrawals,
            orders=self._deposits.order_statuses(account),
            gas=self._deposits.gas_needs(account) if cross_account.name == "cross" else (),
        )  # fmt: skip

    def _keeper_key(self) -> signing.TransferSigner:
        return signing.TransferSigner(role_key(self._operator_key, SenderRole.SETTLEMENT))

    def _next_nonce(self) -> int:
        self._nonce = max(self._nonce + 1, self._users.now_ms())
        return self._nonce

    async def _transfer(self, amount: int, origin: str, to: str, dex: str) -> signing.Action:
        return signing.user_action(
            "sendAsset",
            mainnet=self.mainnet,
            destination=to,
            sourceDex=origin,
            destinationDex=dex,
            token=await self._users.usdc(),
            amount=wire(Decimal(amount).scaleb(-6)),  # `wire` formats a number for the API
            fromSubAccount="",
            nonce=self._next_nonce(),
        )

    async def sign(self, draft: Rescue) -> Rescue:
        """Return a draft with its signed request, or with the transactions of a deposit."""
        account, state = self.latest[draft.account][0], self.state_of(draft.account)
        user, (operation, _, target) = _user(account), draft.source.partition(" ")
        standard = self._users.users[user].state.mode in STANDARD_MODES
        dex = dex_of(state.account.name) if standard else SPOT
        details: dict[str, Any] = {
            "user": user,
            "since_ms": self._users.time_ms,
            "standard": standard,
        }
        if operation == "deposit":
            # `at_stake` estimates what a liquidation of the account would cost.
            rescue = self._deposits.prepare(draft, account.owner, state.at_stake)
            return base.with_action(rescue, details, repays_on_arrival=not state.account.isolated)
        if operation == "send":
            request = self._keeper_key().sign(
                await self._transfer(draft.amount, target, user, dex), [user]
            )
            return base.with_action(
                draft, details | {"request": request}, paid_from=self._reserve_id(target)
            )
        if draft.outgoing:  # a withdrawal of profit
            return base.with_action(
                draft, details | {"request": await self._withdrawal(draft, dex)}
            )
        if draft.source == ISOLATED:
            market = await self._market(user, state.account.holdings[0])
            action = signing.add_isolated_margin(market.asset, draft.amount)
        else:
            holding = state.reduced_by(draft.source)
            market = await self._market(user, holding)
            # `multiple` is the number of coins in one unit of the market: 1,000 for kPEPE.
            multiple, minimum = traded_asset(holding.symbol)[1], MIN_ORDER * Decimal("1.2")
            holding = replace(holding, lot=market.lot * multiple)
            order = base.reduce_order(
                self.section, holding, draft.amount, minimum, multiple, draft.limit
            )
            if not order.size:
                raise ValueError(f"the {holding.symbol} is less than the smallest order")
            size, limit = order.size / multiple, market.limit_price(order.limit, buy=order.buy)
            action = signing.reduce_order(
                market.asset, size, limit, "0x" + draft.id[:16].hex(), buy=order.buy
            )
            details["price"] = str(holding.price * multiple)
        details["request"] = await self._signed_by_agent(user, action)
        return base.with_action(draft, details, deadline=int(self.clock()) + EXPIRY_S)

    async def _market(self, user: str, holding: MarginHolding) -> HyperliquidMarket:
        if holding.kind == SPOT:
            return await self._users.spot_market(user, holding.symbol)
        if (market := self._users.markets.by_coin.get(holding.symbol)) is None:
            raise ValueError(f"{holding.symbol} is not in the list of markets yet")
        return market

    async def _signed_by_agent(self, user: str, action: signing.Action) -> SignedAction:
        if (stored := self.context.store.agents(self.name).get(user)) is None:
            raise ValueError("the guard has no agent wallet for the account")
        master, salt = stored
        expires_ms, agent = self._users.now_ms() + EXPIRY_S * 1000, await self.agent(salt)
        return agent.sign(action, self._next_nonce(), expires_ms, None if master == user else user)

    async def add_isolated_margin(self, account: GuardedAccount, amount: int) -> str:
        """Move at most some µUSD of free margin to an isolated position."""
        user, (holding,) = _user(account), self.state_of(account.key).account.holdings
        known = self._users.users[user]
        cross = known.accounts[
            cross_account_of(holding.symbol, known.state.mode, self._users.markets)
        ]
        if (amount := min(amount, micro(cross.withdrawable))) <= 0:
            return "the account has no free margin"
        try:
            action = signing.add_isolated_margin((await self._market(user, holding)).asset, amount)
            request = await self._signed_by_agent(user, action)
        except ValueError as error:
            return str(error)
        return await self.send({"user": user, "request": request})

    async def with_funding(self, holding: MarginHolding) -> MarginHolding:
        """Return a holding with its funding rate, unless the rate limit has no headroom."""
        if holding.kind != "perp" or not self.client.has_headroom("metaAndAssetCtxs"):
            return holding
        answer = await self.client.info("metaAndAssetCtxs", dex=dex_of(holding.symbol))
        with parsing():
            return replace(holding, yearly_rate=yearly_rates_of(answer)[holding.symbol])

    async def _withdrawal(self, draft: Rescue, dex: str) -> SignedAction:
        # `partner` is the venue of the losing side of a hedged pair, which receives the profit.
        move_profit = self.section.move_profit
        partner = draft.source.split()[-1]
        key = self._profit_key
        assert move_profit is not None
        assert not isinstance(key, str)
        to = move_profit.destinations[partner].lower()
        if partner == self.name:
            action = await self._transfer(draft.amount, dex, to, "")
        else:
            amount = wire(Decimal(draft.amount).scaleb(-6))
            action = signing.user_action(
                "withdraw3",
                mainnet=self.mainnet,
                destination=to,
                amount=amount,
                time=self._next_nonce(),
            )
        return key.sign(action, [address.lower() for address in move_profit.destinations.values()])

    async def execute(self, rescue: Rescue) -> None:
        """Send a stored request or deposit. Only a deposit has `sends`, its EVM transactions."""
        if not rescue.foreign:
            await (self._deposits.execute(rescue) if rescue.sends else super().execute(rescue))

    async def send(self, action: SignedAction) -> str:
        """Send a signed request. If the signer is unknown, the next reading checks its approval."""
        refusal = await self.client.exchange(action["request"])
        if UNKNOWN_SIGNER in refusal and (
            stored := self.context.store.agents(self.name).get(action["user"])
        ):
            self._users.forget("extraAgents", stored[0])
        return refusal

    async def look_up(self, rescue: Rescue, response: ActionResponse | None) -> RescueProgress:
        """Find the outcome in the order's status or in the ledger."""
        if rescue.sends or rescue.foreign:
            return await self._outcomes.deposit_progress(await self._deposits.burn_progress(rescue))
        return await self._outcomes.request_progress(rescue, response)


def _user(account: GuardedAccount) -> str:
    return "0x" + account.owner.hex()


def _balance_name(dex: str) -> str:
    return f"the keeper's {'spot ' if dex else ''}USDC on Hyperliquid"
