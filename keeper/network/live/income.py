"""Book what the final views show of every keeper's income: awards, rewards and penalties."""

from collections import Counter
from collections.abc import Iterator, Mapping

import msgspec
from msgspec.structs import replace

from keeper.chain.index.table import Table
from keeper.common.units import PPM, ChainId
from keeper.contracts.records import bonds
from keeper.contracts.records.awards import Execution
from keeper.contracts.records.events import (
    GIVEN_TOPIC,
    address,
    address_at,
    leaf_used,
    rows,
    unsigned,
)
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.node.income.ledger import IncomeLedger, native_cost
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.governance import governance_in
from keeper.snapshot.decision_fields import TransferFields, fields_of
from keeper.snapshot.types import Snapshot
from policies.api import Kind
from policies.records.income import IncomeEntry, IncomeKind

POOLS = {
    SystemAccount.COMMITTEE: IncomeKind.MEMBER_REWARDS,
    SystemAccount.CONSISTENCY: IncomeKind.AWARD_REWARDS,
    SystemAccount.PROTOCOL: IncomeKind.GAS_REFUNDS,
}
MAX_MISSED = 256
"""The missed awards whose penalty is awaited. An older one's penalty belongs to no policy."""

Tables = Mapping[ChainId, Table]
Payout = tuple[ChainId, bytes, bytes, bytes, bytes, bytes, int]
"""(chain, vault, leaf, pool, receiving account, token, amount)."""
OlderPayout = tuple[ChainId, bytes, bytes, bytes, int]
"""(chain, vault, leaf, keeper, µUSD), as releases up to 0.4.0 stored a payout in flight."""


class IncomeProgress(msgspec.Struct):
    """The stored state of `PublicIncome`.

    Args:
        blocks: each chain's last block whose events are booked.
        payouts: the decided payouts that are not executed or expired yet.
        bonds: the wei of each bond that cannot be withdrawn, at the hub's last block.
        slashed: the wei of each keeper's booked penalties.
        missed: the kind of policy that won each missed award, by the award's id.
    """

    blocks: dict[int, int] = {}
    payouts: list[Payout] = []
    bonds: dict[bytes, int] = {}
    slashed: dict[bytes, int] = {}
    missed: dict[bytes, str] = {}


def liquidation_entry(award: bytes, chain: int, bonus: int, price: int, rank: int) -> IncomeEntry:
    """Return the income of an executed award. Only its winner pays the price, out of the bonus."""
    paid = min(price, bonus) if rank == 0 else 0
    kind = IncomeKind.LIQUIDATIONS
    return IncomeEntry(kind, award, bonus - paid, Kind.LIQUIDATION, chain, price=paid)


def delivery_entry(order: bytes, origin: int, spread: int, rebate: int) -> IncomeEntry:
    """Return the income of a delivered order."""
    kind = IncomeKind.DELIVERIES
    return IncomeEntry(kind, order, spread - rebate, Kind.FILLING, origin, price=rebate)


def parameters_at(network: NetworkSpec, snapshot: Snapshot) -> Parameters:
    """Return the parameters that were in force in a view."""
    governed = governance_in(snapshot.state.rules)
    initial = Parameters.decode(network.parameters) if network.parameters else Parameters.devnet()
    return governance.in_force(initial, governed)


def payment_value(
    network: NetworkSpec, snapshot: Snapshot, chain: ChainId, token: bytes, amount: int
) -> int:
    """Return a payment's µUSD, rounded down: at par in a settlement asset, else at its price."""
    listed = next((spec for spec in network.chain(chain).tokens if spec.address == token), None)
    if listed is None:
        return 0
    if listed.asset in parameters_at(network, snapshot).clearing.settlement_assets:
        return int(amount * PPM // 10**listed.decimals)
    price = snapshot.state.prices.get(listed.asset)
    return 0 if price is None else int(amount * price.price_e8 // 10 ** (listed.decimals + 2))


class PublicIncome:
    """Collects the entries of a final view, for the public accounts and the own account."""

    def __init__(
        self, network: NetworkSpec, ledger: IncomeLedger, me: bytes, progress: IncomeProgress
    ) -> None:
        self._network, self._ledger, self._me, self._progress = network, ledger, me, progress
        self._pools = {system_account(network, pool): kind for pool, kind in POOLS.items()}
        self._entries: list[IncomeEntry] = []

    def add(self, keeper: bytes, entry: IncomeEntry, *, only_public: bool = False) -> None:
        """Add an entry of a keeper."""
        self._entries.append(replace(entry, keeper=keeper))
        if keeper == self._me and not only_public:
            self._entries.append(entry)

    def add_execution(self, execution: Execution, price: int, *, only_public: bool) -> None:
        """Add an executed award with the gas that its contract has measured."""
        keeper, award, chain = execution.keeper, execution.task, execution.chain
        entry = liquidation_entry(award, chain, execution.bonus, price, execution.rank)
        self.add(keeper, entry, only_public=only_public)
        gas = native_cost(IncomeKind.GAS, award, Kind.LIQUIDATION, chain, execution.spent)
        self.add(keeper, gas, only_public=True)  # the own account has the receipt's exact fee

    def add_older_payouts(self, payouts: list[OlderPayout], tables: Tables) -> None:
        """Add the payouts that arrived during an upgrade, unless `finish` finds them too."""
        logged = {leaf for _, _, leaf, *_ in self._logged_payouts(tables)}
        for chain, vault, leaf, keeper, uusd in payouts:
            if leaf not in logged and chain in tables and leaf_used(tables[chain], vault, leaf):
                self.add(keeper, IncomeEntry(IncomeKind.OTHER_WORK, leaf, uusd), only_public=True)

    def confirm(self, kind: IncomeKind, key: bytes, executor: bytes | None) -> None:
        """Cancel the income of an own receipt that a reorg has removed."""
        if executor != self._me:
            self._ledger.cancel(kind, key)

    def expect_penalty(self, award: bytes, policy: str) -> None:
        """Remember an award that its winner has not executed."""
        missed = self._progress.missed
        missed[award] = policy
        if len(missed) > MAX_MISSED:
            del missed[next(iter(missed))]

    def finish(self, snapshot: Snapshot, tables: Tables) -> bool:
        """Add a view's rewards and penalties, book all, and return whether anything changed."""
        progress, hub = self._progress, self._network.chain(self._network.hub)
        before = progress.payouts, progress.bonds
        if hub.id in tables:
            blocks = {block.chain: block.number for block in snapshot.header.cut}
            self._add_rewards(snapshot, tables)
            if blocks[hub.id] != progress.blocks.get(hub.id):
                self._add_penalties(hub, tables[hub.id], blocks[hub.id])
            progress.blocks |= {chain: blocks[chain] for chain in tables}
        has_booked = self._ledger.book(*self._entries)
        self._entries.clear()
        return has_booked or before != (progress.payouts, progress.bonds)

    def _add_rewards(self, snapshot: Snapshot, tables: Tables) -> None:
        """Add each payout from a reward pool once its vault has executed it."""
        pending = dict.fromkeys(self._decided_payouts(snapshot))
        paid = [
            payout
            for payout in self._progress.payouts
            if payout not in pending
            and payout[0] in tables
            and leaf_used(tables[payout[0]], *payout[1:3])
        ]
        paid += self._logged_payouts(tables)
        self._progress.payouts = list(pending)
        if not paid:
            return
        hub = self._network.chain(self._network.hub)
        bonded = (self._me, *bonds.bonds(hub, tables[hub.id]))
        keepers = {self._network.account(keeper): keeper for keeper in bonded}
        for chain, _, leaf, pool, account, token, amount in paid:
            if account in keepers:
                kind = self._pools[pool]
                uusd = payment_value(self._network, snapshot, chain, token, amount)
                policy = Kind.LIQUIDATION if kind is IncomeKind.AWARD_REWARDS else ""
                self.add(keepers[account], IncomeEntry(kind, leaf, uusd, policy, chain))

    def _decided_payouts(self, snapshot: Snapshot) -> Iterator[Payout]:
        for decision in (*snapshot.state.outstanding, *snapshot.decisions):
            if decision.kind == "Transfer":
                payout = fields_of(decision, TransferFields)
                if payout.account in self._pools:
                    place = decision.chain, decision.contract, decision.leaf
                    yield *place, payout.account, payout.to, payout.token, payout.amount

    def _logged_payouts(self, tables: Tables) -> Iterator[Payout]:
        """Yield the payouts that a vault has logged, which include those of skipped views."""
        for chain in tables.keys() & self._progress.blocks.keys():
            spec = self._network.chain(chain)
            if spec.folds and not spec.ledger:
                table = tables[chain].since(self._progress.blocks[chain])
                for (leaf, account), data in rows(table, spec.vault, GIVEN_TOPIC, 2, 4):
                    if (pool := data[32:64]) in self._pools:
                        token, amount = address_at(data, 2), unsigned(data, 3)
                        yield chain, spec.vault, leaf, pool, account, token, amount

    def _add_penalties(self, hub: ChainSpec, table: Table, block: int) -> None:
        progress, slashed, policies = self._progress, Counter[bytes](), dict[bytes, str]()
        recent = table.since(progress.blocks.get(hub.id, -1))
        for (keeper, award), data in rows(recent, hub.contract("Bonds"), bonds.SLASHED_TOPIC, 2, 1):
            slashed[address(keeper)] += unsigned(data, 0)
            if award in progress.missed:
                policies[address(keeper)] = progress.missed.pop(award)
        if not hub.folds:  # its table has the penalties of all time
            slashed -= Counter(progress.slashed)
        # After a gap in this node's views, a table may have dropped the event, but has the bond.
        records = bonds.bonds(hub, table)
        for keeper in progress.bonds.keys() & records.keys():
            if records[keeper].status is not bonds.BondStatus.NONE:
                fall = progress.bonds[keeper] - records[keeper].amount
                slashed[keeper] = max(slashed[keeper], fall)
        progress.bonds = {keeper: bond.free for keeper, bond in records.items() if bond.free}
        for keeper, wei in (+slashed).items():
            progress.slashed[keeper] = progress.slashed.get(keeper, 0) + wei
            key, policy = block.to_bytes(8), policies.get(keeper, "")
            self.add(keeper, native_cost(IncomeKind.PENALTIES, key, policy, hub.id, wei))
