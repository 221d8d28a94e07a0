"""`keeper audit snapshot relay`: send a decision, its seal and its proof to its contract.

Committee members relay decisions automatically. Any account can use this command if they do not, or
are too slow. A contract requires the members' individual votes instead of the seal for a committee
change or a key's revocation, and after the key is revoked. In the last case, the votes first store
the view's Merkle root in the `Snapshots` contract.
"""

from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import read_secret, send
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    expiry_field,
    format_expiry,
    print_json,
    print_sent,
    print_table,
)
from keeper.common.errors import ConfigError, LocalError
from keeper.common.storage.store import Store
from keeper.contracts import encode_call
from keeper.flows.certified_state import open_archive
from keeper.network.duties.authorization import build_decision_call, needs_votes
from keeper.network.duties.relayer import RELAYED_KINDS
from keeper.settings.config import Config
from keeper.settings.network import NetworkSpec
from keeper.snapshot.archive import Archive
from keeper.snapshot.decisions import Decision
from keeper.snapshot.seals import SealedView, voted_view
from keeper.transactions.calls import BatchCall
from p2p.consensus.wal import StoreLog


def pending_decisions(archive: Archive) -> list[Decision]:
    """Return the decisions that have not been executed on their chain yet."""
    newest = archive.newest_state()
    outstanding = () if newest is None else newest[1].outstanding
    return [decision for decision in outstanding if decision.kind in RELAYED_KINDS]


@asynchronous
async def bring(
    name: Annotated[str, typer.Argument(help="A decision's leaf, or a prefix of it.")] = "",
    key: Annotated[Path | None, typer.Option(help="Key file that pays the gas.")] = None,
    votes: Annotated[
        bool,
        typer.Option(
            "--votes", help='Use the members\' votes after the error "seal: needs votes".'
        ),
    ] = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Relay a certified decision to its chain. Without a key, list the pending decisions.

    Contracts accept a decision from any sender, because they verify its seal.
    """
    settings, spec, archive = open_archive(home)
    prefix = name.removeprefix("0x").lower()
    matching = [
        decision
        for decision in pending_decisions(archive)
        if decision.leaf.hex().startswith(prefix)
    ]
    if key is None:
        _show(archive, matching, as_json)
        return
    if not prefix or len(matching) != 1:
        raise ConfigError(
            f"{len(matching)} pending decisions begin with {name!r}",
            where="NAME",
            remedy="keeper audit snapshot relay, without a key, lists them",
        )
    (decision,) = matching
    view = _view(settings, spec, archive, decision, votes)
    if view is None:
        raise ConfigError(
            "this keeper has no seal or votes for the decision yet",
            where=str(home),
            remedy="wait for it: keeper status",
        )
    call = build_decision_call(spec, decision, view)
    calls, secret = [BatchCall(call.to, call.data)], read_secret(key)
    snapshots = spec.chain(call.chain).contract("Snapshots")
    if view.votes is not None and snapshots is not None and not needs_votes(spec, decision):
        store_root = BatchCall(snapshots, encode_call("Snapshots", "ensure_votes", *view.votes))
        with suppress(LocalError):  # it reverts if a member has already stored the root
            await send(settings, call.chain, secret, [store_root])
    sent = await send(settings, call.chain, secret, calls)
    if as_json:
        print_json({"leaf": decision.leaf, "transactions": sent})
        return
    print_sent(sent, f"Relayed {decision.kind}")


def _view(
    settings: Config, spec: NetworkSpec, archive: Archive, decision: Decision, votes: bool
) -> SealedView | None:
    """Return a view with this decision, and the seal or votes that its contract requires."""
    if votes or needs_votes(spec, decision):
        log = StoreLog(Store(settings.store_file, read_only=True))
        return voted_view(spec.id, archive, log, decision.leaf)
    archived = archive.find_leaf(decision.leaf, from_view=0)
    return None if archived is None else SealedView(spec.id, archived)


def _show(archive: Archive, decisions: list[Decision], as_json: bool) -> None:
    rows: list[dict[str, Any]] = [
        {
            "leaf": decision.leaf,
            "kind": decision.kind,
            "chain": decision.chain,
            "sealed": archive.find_leaf(decision.leaf, from_view=0) is not None,
            **expiry_field(decision.expiry),
        }
        for decision in decisions
    ]
    if as_json:
        print_json(rows)
        return
    cells = [
        (leaf.hex()[:16], *rest, format_expiry(at))
        for leaf, *rest, at in (row.values() for row in rows)
    ]
    print_table(("leaf", "kind", "chain", "sealed", "until"), cells, "Waiting")
