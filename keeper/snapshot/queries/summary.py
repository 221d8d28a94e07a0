"""Summarize a sealed snapshot, and build proofs of single facts for third parties.

A snapshot is sealed once the committee has threshold-signed its Merkle root.

account ─▶ state leaf (and watch leaf, if near liquidation) ─▶ root in the header ─▶ seal

The state leaf commits to an account's balances, positions and debts (its legs), and the watch leaf
to its margin. `imr` and `mmr` are the initial and maintenance margin requirements. The registry
maps each account to the fields of its state leaf.
"""

from collections.abc import Sequence
from typing import Any

from keeper.common.crypto.merkle import merkle_proof
from keeper.common.legs import Leg
from keeper.common.units import symbol_text
from keeper.contracts.leaves import HEADER_LEAF_TYPE
from keeper.margin.audit.proof import DECISION, SealedFact, Struct
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.tree import STATE_TYPE, WATCH_TYPE
from keeper.snapshot.archive import ArchivedView
from keeper.snapshot.clearing.outstanding import free_collateral
from keeper.snapshot.header import HEADER_TYPE, header_values
from keeper.snapshot.queries.objects import AccountLeg, MarginFigures, SealedAccount
from keeper.snapshot.registry import build_tree
from keeper.snapshot.types import EpochSetting, Snapshot, decision_leaves
from keeper.snapshot.watch_tree import watch_tree


def summary(archived: ArchivedView) -> dict[str, Any]:
    """Return a sealed or final view as plain values."""
    header = archived.header
    return {
        "epoch": header.epoch,
        "view": header.view,
        "tick": header.tick,
        "root": archived.root,
        "sealed": archived.seal is not None,
        "accounts": header.totals.accounts,
        "equity_uusd": header.totals.equity,
        "imr_uusd": header.totals.imr,
        "mmr_uusd": header.totals.mmr,
        "cut": {str(ref.chain): {"number": ref.number, "hash": ref.hash} for ref in header.cut},
        "state_root": header.state_root,
        "watch_root": header.watch_root,
        "price_root": header.price_root,
        "decisions": [
            {"kind": decision.kind, "chain": decision.chain, "leaf": decision.leaf}
            for decision in archived.decisions
        ],
    }


def account_of(snapshot: Snapshot, account: bytes) -> dict[str, Any] | None:
    """Return an account's data in a snapshot, or None if the account is not in it."""
    entry = snapshot.state.registry.get(account)
    if entry is None:
        return None
    margin = snapshot.margins.get(account)
    value: dict[str, Any] = SealedAccount(
        account=account,
        index=entry.index,
        sequence=entry.sequence,
        legs_hash=entry.legs_hash,
        legs=[
            AccountLeg(
                chain=leg.chain,
                venue=leg.venue,
                market=symbol_text(leg.market),
                kind=leg.kind.name.lower(),
                size=leg.size,
                quote_uusd=leg.quote,
                funding=leg.funding,
            ).json()
            for leg in snapshot.legs.get(account, ())
        ],
    ).json()
    if margin is None:
        return value
    engine = Engine(snapshot.book.marks)
    return value | margin_facts(engine, snapshot.legs[account], margin)


def margin_facts(engine: Engine, legs: Sequence[Leg], margin: AccountMargin) -> dict[str, Any]:
    """Return the margin of priced legs as plain values. The free collateral ignores credits."""
    free = free_collateral(engine, legs, limits={})
    return MarginFigures(
        equity_uusd=margin.equity,
        imr_uusd=margin.imr,
        mmr_uusd=margin.mmr,
        requirement_uusd=margin.requirement,
        free_collateral_uusd=free or 0,
        health_ppm=margin.health_ppm,
        healthy=margin.healthy,
    ).json()


def prove_account(
    setting: EpochSetting,
    snapshot: Snapshot,
    archived: ArchivedView,
    group_key: int,
    account: bytes,
) -> list[SealedFact]:
    """Return the proof of an account's state, and of its margin if that has a watch leaf.

    `archived` is the snapshot's view with its seal, and `group_key` is the x coordinate of the
    committee's threshold public key.

    Raises:
        ValueError: the view is not sealed here, or does not know the account.
    """
    entry = snapshot.state.registry.get(account)
    if archived.seal is None or entry is None:
        raise ValueError("the view is not sealed here, or does not know the account")
    cache = snapshot.cache
    tree = (cache.accounts if cache else build_tree(snapshot.state.registry)).tree
    flags = 0
    fact = Struct(STATE_TYPE, (entry.index, account, entry.sequence, entry.legs_hash, flags))
    facts = [_fact(setting, archived, group_key, "state", fact, tuple(tree.proof(entry.index)))]
    if watch_tree(snapshot.book, setting.epoch).index(account) is not None:
        facts.append(prove_margin(setting, snapshot, archived, group_key, account))
    return facts


def prove_margin(
    setting: EpochSetting,
    snapshot: Snapshot,
    archived: ArchivedView,
    group_key: int,
    account: bytes,
) -> SealedFact:
    """Return the proof of a margin that the view seals; arguments as for `prove_account`."""
    watched, margin = watch_tree(snapshot.book, setting.epoch), snapshot.margins[account]
    amounts = (margin.equity, margin.imr, margin.mmr, max(0, margin.health_ppm))
    index = watched.index(account)
    assert index is not None, "the caller has checked it"
    proof = watched.tree.proof(index)
    fact = Struct(WATCH_TYPE, (account, *amounts, setting.epoch))
    return _fact(setting, archived, group_key, "watch", fact, proof)


def prove_decisions(setting: EpochSetting, archived: ArchivedView, group_key: int) -> SealedFact:
    """Return the proof of a sealed view's header, and so of its sums and roots.

    If the Merkle path is empty, the committee decided nothing else in that view.

    Raises:
        ValueError: the view is not sealed here.
    """
    header = archived.header
    if archived.seal is None:
        raise ValueError("the view is not sealed here")
    leaf = Struct(HEADER_LEAF_TYPE, (setting.network.id, header.epoch, header.view, header.hash()))
    leaves = decision_leaves(setting.network.id, header, archived.decisions)
    return _fact(setting, archived, group_key, DECISION, leaf, merkle_proof(leaves, 0))


def _fact(
    setting: EpochSetting,
    archived: ArchivedView,
    group_key: int,
    tree: str,
    fact: Struct,
    proof: tuple[bytes, ...],
) -> SealedFact:
    header = archived.header
    assert archived.seal is not None, "the caller has checked it"
    leaves = decision_leaves(setting.network.id, header, archived.decisions)
    return SealedFact(
        tree=tree,
        fact=fact,
        proof=proof,
        header=Struct(HEADER_TYPE, header_values(header)),
        header_leaf=Struct(
            HEADER_LEAF_TYPE, (setting.network.id, header.epoch, header.view, header.hash())
        ),
        header_proof=merkle_proof(leaves, 0),
        network=setting.network.id,
        epoch=header.epoch,
        view=header.view,
        root=archived.root,
        rx=archived.seal[0],
        s=archived.seal[2],
        group_key=group_key,
    )
