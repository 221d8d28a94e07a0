"""List the decisions that chains have executed and that an agreed state lacks.

A committee that continues from that state takes them for forged (keeper/snapshot/forgery.py). The
logs are read up to each chain's head, because its newest blocks become final later.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from keeper.chain.index.table import FOLDING, IndexedLog, Table
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Log
from keeper.common.amounts import format_units, truncated_dollars
from keeper.common.errors import RemoteFault
from keeper.common.formatting import chain_name, count
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.common.units import BlockNumber, ChainId, symbol_text
from keeper.contracts.records.committee import (
    CHANGE_PROPOSED,
    EPOCH_INSTALLED,
    FIRST_EPOCH,
    installed,
)
from keeper.contracts.records.events import GIVEN_TOPIC
from keeper.contracts.records.positions import pool_account, system_accounts
from keeper.contracts.records.vault import vaults
from keeper.network.epoch.pending_keys import PendingKey, pending_keys
from keeper.settings.network import NetworkSpec
from keeper.snapshot import forgery
from keeper.snapshot.forgery import BLOCK_RELEASES_S, RECOVERY_S, Forgery, SealEffect
from keeper.snapshot.types import Snapshot

MAX_LISTED = 200
"""The decisions that get a line each, payments first. An hour can have thousands of credits."""


@dataclass(frozen=True, slots=True)
class LostDecisions:
    """The executed decisions that a state lacks.

    Args:
        forged: how the rules will see them, with times counted from 0.
        unfinal: how many payments between accounts are in blocks that are not final yet.
        unread: chain → why its logs could not be read.
        pending: the keys that a chain has yet to activate, whether the state knows them or not.
    """

    forged: Forgery
    unfinal: int
    unread: Mapping[ChainId, str]
    pending: tuple[PendingKey, ...] = ()

    @property
    def may_exist(self) -> bool:
        """Whether there is such a decision, or a chain that could not be checked."""
        return bool(self.forged.new_effects or self.unread)


async def find_lost_decisions(
    network: NetworkSpec, watchers: Mapping[ChainId, Watcher], snapshot: Snapshot
) -> LostDecisions:
    """Compare the chains' logs after a snapshot's cut with the decisions that it knows."""
    tables = {}
    unread = {}
    unfinal = set[bytes]()
    at_heads: dict[ChainId, Table] = {}
    for chain, watcher in watchers.items():
        if watcher.spec.ledger:  # a Bitcoin-family chain logs no decision
            continue
        if not network.contracts_on(chain).counts_seconds:  # only version 1 counts blocks
            unread[chain] = "contract version 1 does not log them, so they may be paid again"
            continue
        cut = snapshot.cut.get(chain)
        try:
            logs = await _logs_from(watcher, cut.number + 1 if cut else watcher.spec.start_block)
        except RemoteFault as fault:
            unread[chain] = str(fault)
            continue
        tables[chain] = FOLDING.apply(IndexedLog(log.address, log.topics, log.data) for log in logs)
        final = watcher.index.newest.number if watcher.index.newest else -1
        new = [log for log in logs if log.block.number > final]
        unfinal.update(log.topics[1] for log in new)
        if watcher.index.newest is not None:
            changes = (log for log in new if log.topics[0] != GIVEN_TOPIC)
            indexed = (IndexedLog(log.address, log.topics, log.data) for log in changes)
            at_heads[chain] = watcher.index.newest.table.apply(indexed)
    known = (
        *(decision.leaf for decision in snapshot.state.outstanding),
        *forgery.unspent_in(snapshot.state.rules),
    )
    forged = forgery.advance(forgery.Forgery(), network, tables, known, now_s=0)
    payments = (one for one in forged.new_effects if one.source.strip(b"\0"))
    count_unfinal = sum(one.leaf in unfinal for one in payments)
    return LostDecisions(forged, count_unfinal, unread, _next_keys(network, at_heads))


def _next_keys(network: NetworkSpec, tables: Mapping[ChainId, Table]) -> tuple[PendingKey, ...]:
    """Return the keys of the first epoch that one of these chains has not installed."""
    epoch = FIRST_EPOCH
    while tables and all(installed(network.chain(at), tables[at], epoch) for at in tables):
        epoch += 1
    return tuple(pending_keys(network, tables, epoch))


async def _logs_from(watcher: Watcher, first: int) -> tuple[Log, ...]:
    spec, newest, head = watcher.spec, watcher.index.newest, watcher.head
    if newest is None or head is None or head.number < first - 1:
        raise RemoteFault("its endpoints", Reason.MISSING_BLOCK, "they are behind the state")
    successors = [vault.vault for vault in vaults(spec, newest.table)[1:]]
    addresses = [*(address for _, address in spec.contracts), *successors]
    topics = GIVEN_TOPIC, CHANGE_PROPOSED, EPOCH_INSTALLED
    return await watcher.chain.history(addresses, BlockNumber(first), head, topics)


def describe(network: NetworkSpec, lost: LostDecisions) -> Iterator[str]:
    """Yield lines that list the decisions and their consequences."""
    for chain, cause in lost.unread.items():
        yield f"{chain_name(chain)} may have executed later decisions: {printable(cause)}."
    for spec in network.chains:
        if spec.ledger:
            yield f"Payments on {chain_name(spec.id)} are not compared with this state."
    effects = sorted(lost.forged.new_effects, key=lambda one: not one.token.strip(b"\0"))
    if not effects:
        if not lost.unread:
            yield "The contracts have executed no decision that this state lacks."
        return
    yield f"The chains have executed {count(len(effects), 'decision')} that this state lacks:"
    for effect in effects[:MAX_LISTED]:
        yield f"  {chain_name(effect.chain)}: {_effect_text(network, effect)}"
    if len(effects) > MAX_LISTED:
        yield f"  and {len(effects) - MAX_LISTED:,} more"
    yield "The rules will take them for forged:"
    yield "- The members revoke the group key, and report `stolen` until a new one has taken over."
    if any(effect.source.strip(b"\0") for effect in effects):
        yield (
            "- The receiver of a transfer or a bonus owes it back, and the rules decide again what"
            " it is due. Insurance pays a debt that cannot be collected."
        )
        yield "- Money that was lent to a pool since then may be returned, without its shares."
    pools = {pool_account(network, spec.id) for spec in network.chains if spec.contract("Perps")}
    if any(effect.source in pools for effect in effects):
        yield (
            "- A lender that has left since then gets its shares back, and owes their price. If the"
            " pool cannot redeem them again within an hour, insurance pays that debt, and the"
            " lender gains it. Resume only while the feeds are fresh and nothing is paused."
        )
    if any(one.contract == network.chain(one.chain).contract("Perps") for one in effects):
        yield "- Each of these credits is revoked, so its owner must request a new one."
    system = system_accounts(network)
    waits = Counter(
        until
        for account, until in lost.forged.recipients.items()
        if account not in system and account.strip(b"\0")
    )
    for seconds, duration in ((RECOVERY_S, "an hour"), (BLOCK_RELEASES_S, "seven days")):
        if waits[seconds]:
            accounts = count(waits[seconds], "account")
            yield f"- Keepers pay no withdrawal of {accounts} for {duration}."
    if waits[BLOCK_RELEASES_S]:
        yield "  An owner without positions or debts can use `keeper trade account exit` instead."


def _effect_text(network: NetworkSpec, effect: SealEffect) -> str:
    spec = network.chain(effect.chain)
    account, source = f"account 0x{effect.account.hex()}", f"account 0x{effect.source.hex()}"
    contract = next((name for name, at in spec.contracts if at == effect.contract), "Vault")
    if effect.token.strip(b"\0"):
        amount = f"{effect.amount} units of 0x{effect.token.hex()}"
        for token in spec.tokens:
            if token.address == effect.token:
                amount = f"{format_units(effect.amount, token.decimals)} {symbol_text(token.asset)}"
        if effect.source.strip(b"\0"):
            return f"a transfer of {amount} from {source} to {account}"
        return f"a withdrawal of {amount} by {account}"
    if contract == "Perps":
        return f"a credit for {account}"
    if contract == "Awards" and effect.source.strip(b"\0"):
        return f"a liquidation of {source}, with {truncated_dollars(effect.amount)} for {account}"
    return f"decision 0x{effect.leaf.hex()} of the contract {contract}"
