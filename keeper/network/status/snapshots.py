"""Serve a node's latest finalized snapshot, and proofs from its latest sealed one.

A snapshot is sealed once the committee has threshold-signed it, so that others can verify proofs.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from msgspec import UNSET, UnsetType

from keeper.common.json_object import Json
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.flows.standing.margin_table import MarginRow
from keeper.margin.audit.proof import SealedFact, dumps
from keeper.margin.columns import EQUITY, IMR, MMR
from keeper.network.runners.standby.orders import KnownOrders
from keeper.network.status.pools import pool_statuses
from keeper.network.status.quotes import ViewQuotes, ViewWithVotes
from keeper.snapshot.archive import Archive
from keeper.snapshot.clearing.release import blocked_until
from keeper.snapshot.competition.duty_state import Roster
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.queries.account_basis import account_basis
from keeper.snapshot.queries.account_cover import account_cover
from keeper.snapshot.queries.objects import (
    AccountBasis,
    AccountDuties,
    DutyLiability,
    DutyResultRow,
    KeeperCapacity,
    LegPrice,
    OwnedAccount,
    SealedDuty,
    SealedPools,
    SealedStandby,
)
from keeper.snapshot.queries.outcomes import RecentOutcomes, RequestState, blocked_text
from keeper.snapshot.queries.summary import account_of, prove_account, prove_decisions, prove_margin
from keeper.snapshot.queries.token_warnings import token_warnings
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.snapshot.watch_tree import watched

MAX_UNSEALED = 8
"""Finalized snapshots kept until they are sealed, which takes a view or two."""
MAX_CAPACITIES = 64
"""Keepers whose free bond /standby lists. Anyone can bond, and only the largest matter."""
MAX_SEARCHED = 4
"""Accounts whose servable amounts one snapshot searches, so that consensus can run.

Flood: anyone can ask. Later answers in that view give the reason without the amount.
"""
MAX_ACCOUNTS_PER_OWNER = 32
"""An account's id is a hash of its owner and a number, so only the first numbers are searched."""


class SnapshotRoutes:
    """Answers account queries from the latest sealed snapshot.

    Args:
        setting: the constants of the epoch, such as its network and members.
        archive: the stored finalized views with their seals.
        group_key: the x coordinate of the committee's threshold public key.
        orders: the standby orders of the final blocks.
        watched_chains: lists the chains on which this keeper fires triggers.
        view_with_votes: finds the votes for a quote.
    """

    def __init__(
        self,
        setting: EpochSetting,
        archive: Archive,
        group_key: int,
        orders: KnownOrders,
        watched_chains: Callable[[], list[int]] = list,
        view_with_votes: ViewWithVotes = lambda _: None,
    ) -> None:
        self._view_with_votes = view_with_votes
        self._quotes: ViewQuotes | None = None
        self._watched_chains = watched_chains
        self._orders = orders
        self.setting, self._archive, self._group_key = setting, archive, group_key
        self.newest: Snapshot | None = None
        self.sealed: Snapshot | None = None
        self._unsealed: dict[int, Snapshot] = {}
        self._outcomes = RecentOutcomes()
        self._searched: dict[bytes, Json[AccountBasis]] = {}

    @property
    def engine_mismatch(self) -> str:
        """The first difference between this keeper's margin engines, or no text."""
        return self.setting.audit.mismatch

    def on_final(self, snapshot: Snapshot) -> None:
        """Store the newest final snapshot."""
        self.newest = snapshot
        self._outcomes.add(snapshot.outcomes)
        self._unsealed[snapshot.header.view] = snapshot
        while len(self._unsealed) > MAX_UNSEALED:
            del self._unsealed[next(iter(self._unsealed))]

    def on_seal(self, view: int) -> None:
        """Record that a view is sealed and archived. Seals may arrive out of order."""
        snapshot = self._unsealed.get(view)
        if snapshot is not None and (self.sealed is None or view > self.sealed.header.view):
            self.sealed = snapshot
            self._searched = {}
            self._unsealed = {later: one for later, one in self._unsealed.items() if later > view}

    def account(self, account: bytes) -> dict[str, Any] | None:
        """Return an account's state in the latest sealed snapshot."""
        if (sealed := self.sealed) is None or (value := account_of(sealed, account)) is None:
            return None
        time = self._time_of(sealed)
        cover = account_cover(sealed.book, sealed.state.rules, account, time)
        return value | cover | self._changed_parameters(sealed) if cover else value

    def full_account(self, account: bytes) -> dict[str, Any] | None:
        """Return any account with its `AccountBasis`; None unless this keeper derived the view."""
        if (sealed := self.sealed) is None or sealed.cache is None:
            return None
        value = self.account(account) or {"account": account, "legs": []}
        if (basis := self._searched.get(account)) is None:
            inputs = sealed.cache.context, sealed.state.rules, account, self._outcomes
            basis = account_basis(*inputs, search=len(self._searched) < MAX_SEARCHED)
            waiting = (row for row in basis["requests"] if row["state"] is RequestState.WAITING)
            if any(row["servable"] is not None for row in waiting):
                self._searched[account] = basis
        texts = list(token_warnings(sealed.cache.context, sealed.state.rules, account))
        if until := blocked_until(sealed.cache.context, account):
            texts.append(blocked_text(until))
        if texts:
            value |= {"warnings": [*value.get("warnings", ()), *texts]}
        duties = AccountDuties(self._watched_chains()).json()
        return value | basis | duties | self._changed_parameters(sealed)

    def _changed_parameters(self, snapshot: Snapshot) -> dict[str, str]:
        in_force = snapshot.parameters(self.setting)
        return (
            {} if in_force == self.setting.parameters else {"parameters": in_force.encode().hex()}
        )

    def accounts_of(self, owner: bytes) -> list[dict[str, Any]] | None:
        """Return an owner's first accounts with prices and decimals; None without a snapshot."""
        if self.sealed is None:
            return None
        margin, prices = self.sealed.parameters(self.setting).margin, self.sealed.state.prices
        assets = {asset.symbol: (asset.underlying, asset.decimals) for asset in margin.assets}
        markets = {market.symbol: (market.underlying, market.decimals) for market in margin.markets}
        accounts = []
        for number in range(MAX_ACCOUNTS_PER_OWNER):
            value = self.account(self.setting.network.account(owner, number))
            if value is not None:
                for leg in value["legs"]:
                    name = symbol(leg["market"])
                    underlying, decimals = (markets if leg["kind"] == "perp" else assets).get(
                        name, (name, 0)
                    )
                    price = prices[name].price_e8 if name in prices else None
                    leg |= LegPrice(symbol_text(underlying), decimals, price).json()
                accounts.append(value | OwnedAccount(number=number).json())
        return accounts

    def pools(self, lender: bytes | None = None) -> dict[str, Any] | None:
        """Return the liquidity pools; None without a snapshot."""
        if self.sealed is None:
            return None
        return SealedPools(
            network="0x" + self.setting.network.id.hex(),
            time=self._time_of(self.sealed),
            pools=[pool.json() for pool in pool_statuses(self.setting, self.sealed, lender)],
        ).json()

    def quotes(self, chain: int | None, account: bytes | None) -> dict[str, Any] | None:
        """Return the quotes of the newest final view; None unless this keeper derived it."""
        if (newest := self.newest) is None or newest.cache is None:
            return None
        if self._quotes is None or self._quotes.snapshot is not newest:
            self._quotes = ViewQuotes(newest, newest.cache.context, self._view_with_votes)
        return self._quotes.answer(None if chain is None else ChainId(chain), account)

    def _time_of(self, snapshot: Snapshot) -> int:
        network = self.setting.network
        return (network.genesis_time_ms + snapshot.header.tick * network.tick_ms) // 1000

    def standby(self, orders: Sequence[bytes]) -> dict[str, Any] | None:
        """Return the duties of some standby orders; None without a snapshot."""
        if self.sealed is None:
            return None
        network = self.setting.network
        state = auctions_in(self.sealed.state.rules).standby
        duties = [
            SealedDuty(
                "0x" + order.hex(), "0x" + duty.keeper.hex(), duty.start, duty.end,
                duty.premium, duty.penalty, duty.lock, "0x" + duty.payee.hex(),
            ).json()
            for order in dict.fromkeys(orders)
            for duty in state.roster.of(order)
        ]  # fmt: skip
        results = [
            DutyResultRow(
                "0x" + result.order.hex(), "0x" + result.keeper.hex(), result.end,
                result.outcome.value, result.premium, result.compensation,
            ).json()
            for result in state.results
            if result.order in orders
        ]  # fmt: skip
        now = self._time_of(self.sealed)
        rate = self.sealed.parameters(self.setting).competition.bond_per_unit
        return SealedStandby(
            network="0x" + network.id.hex(),
            time=now,
            capacity_uusd=state.capacity,
            wei_per_uusd=rate,
            duties=duties,
            results=results,
            liabilities=self._liabilities(state.roster, orders, now),
            keepers=self._capacities(state.roster, rate),
        ).json()

    def _liabilities(
        self, roster: Roster, orders: Sequence[bytes], now: int
    ) -> list[Json[DutyLiability]]:
        """Return all orders of the accounts that have a duty for one of some orders."""
        payees = {(duty.payee, duty.chain) for order in orders for duty in roster.of(order)}
        rows = {}
        for duty in roster.duties:
            if (duty.payee, duty.chain) in payees and now < duty.end:
                order = self._orders.book.get(duty.order)
                rows[duty.payee, duty.order] = DutyLiability(
                    "0x" + duty.order.hex(),
                    "0x" + duty.payee.hex(),
                    duty.chain,
                    "0x" + order.terms.debt_token.hex() if order else "",
                    order.terms.budget if order else 0,
                ).json()
        return list(rows.values())

    def _capacities(self, roster: Roster, rate: int) -> list[Json[KeeperCapacity]] | UnsetType:
        """Return the largest duty that `bond_covers` allows each keeper, if it has no award."""
        if (bonds := self._orders.free_bonds()) is None:
            return UNSET
        rows = [
            KeeperCapacity(
                "0x" + keeper.hex(),
                max(bond // rate - roster.guarded.get(keeper, 0), 0),
                max(bond // 2 - roster.locks.get(keeper, 0), 0) // rate,
            )
            for keeper, bond in bonds.items()
        ]
        return [row.json() for row in sorted(rows, key=lambda row: -row.lock_uusd)[:MAX_CAPACITIES]]

    def sealed_margins(self) -> tuple[SealedFact, Iterator[MarginRow]] | None:
        """Return the proof of the first sealed margin and all margins, or None without any."""
        sealed = self.sealed
        archived = None if sealed is None else self._archive.get(sealed.header.view)
        if sealed is None or archived is None or archived.seal is None:
            return None
        setting, book = self.setting, sealed.book
        covered = watched(book)
        accounts = book.select(covered)
        if not accounts:
            return None
        columns = (book.exact(row)[covered].tolist() for row in (EQUITY, IMR, MMR))
        healths = book.columns.health[covered].clip(min=0).tolist()
        first_row_proof = prove_margin(setting, sealed, archived, self._group_key, accounts[0])
        return first_row_proof, map(MarginRow, accounts, *columns, healths, strict=False)

    def proof_at(self, at_ms: int) -> list[str]:
        """Return the proof file of the latest view at a time; empty if that view is not sealed."""
        archived = self._archive.at(at_ms)
        if archived is None or archived.seal is None or archived.header.epoch != self.setting.epoch:
            return []
        return [dumps(prove_decisions(self.setting, archived, self._group_key))]

    def proofs(self, account: bytes) -> list[str]:
        """Return proof files of an account in the newest sealed snapshot; none if unknown."""
        sealed = self.sealed
        archived = None if sealed is None else self._archive.get(sealed.header.view)
        if sealed is None or archived is None or account not in sealed.state.registry:
            return []
        facts = prove_account(self.setting, sealed, archived, self._group_key, account)
        return [dumps(fact) for fact in facts]
