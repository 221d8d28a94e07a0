"""A devnet of four members with a synthetic past, whose endpoints have pruned the old logs.

    events   one in each block before the deployment; the members' indexes start with their table
    views    signed blocks without decisions, written into the members' logs while they are stopped

The events concern the same thousand accounts at every age.
"""

import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import FOLDING, IndexedLog
from keeper.common.crypto.merkle import merkle_root
from keeper.common.storage.store import Store
from keeper.contracts.records.events import LEAF_USED_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.devnet import launch
from keeper.devnet.chains import AnvilSpec, run_anvil
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.settings import config
from keeper.snapshot.archive import Archive
from keeper.snapshot.derive import payload_bytes
from keeper.snapshot.types import decision_leaves
from p2p.consensus.journal import Journal
from p2p.consensus.signing import EcdsaSigner, vote_hash
from p2p.consensus.voting import leader_of
from p2p.consensus.wal import Final, Record, StoreLog
from p2p.types import Certificate, Kind
from p2p.wire import digest_of
from tests.support.scenarios.clusters import devnet

ACCOUNTS = 1_000


def past_events(vault: bytes, token: bytes, blocks: range) -> Iterator[IndexedLog]:
    """Yield one event for each block: an emptied balance, or in every seventh a used decision."""
    for block in blocks:
        balance = BALANCE_TOPIC, (block % ACCOUNTS).to_bytes(32), token.rjust(32, b"\0")
        topics = balance if block % 7 else (LEAF_USED_TOPIC, block.to_bytes(32))
        yield IndexedLog(vault, topics, bytes(32), block)


def _store_of(keeper: KeeperProcess) -> closing[Store]:
    return closing(Store(config.load(keeper.home).store_file))


@asynccontextmanager
async def aged_cluster(folder: Path, events: int) -> AsyncIterator[Cluster]:
    """Run four members on two chains. The hub has this many past events."""
    deploy, make_home, table = launch.deploy, launch.make_home, FOLDING

    def old_anvil(binary: Path, spec: AnvilSpec, guard: Any) -> Any:
        extra = ("--number", str(events)) if spec.chain == launch.FIRST_CHAIN else ()
        return run_anvil(binary, replace(spec, extra=extra), guard)

    async def deploy_long_ago(*arguments: Any, **options: Any) -> Cluster:
        nonlocal table
        cluster = await deploy(*arguments, **options)
        hub, *others = cluster.spec.chains
        cluster.spec = replace(cluster.spec, chains=(replace(hub, start_block=0), *others))
        (folder / "network.json").write_text(json.dumps(cluster.spec.to_json()))
        for first in range(0, events, 50_000):
            blocks = range(first, min(events, first + 50_000))
            logs = past_events(hub.contract("Vault") or b"", hub.tokens[0].address, blocks)
            table = table.apply(logs).prune(events)
        return cluster

    def old_home(cluster: Cluster, *arguments: Any) -> KeeperProcess:
        keeper = make_home(cluster, *arguments)
        with _store_of(keeper) as store:
            IndexStore(store, cluster.spec.chains[0]).replace(events - 1, b"", table)
        return keeper

    with (
        patch.multiple(launch, deploy=deploy_long_ago, make_home=old_home),
        patch("keeper.devnet.nodes.clients.run_anvil", old_anvil),
    ):
        async with devnet(folder, 4, accounts=30, tick_ms=launch.TICK_MS) as cluster:
            yield cluster


def add_views(cluster: Cluster, views: int) -> None:
    """Extend the final chain of the stopped members."""
    newest, committee = [], None
    for keeper in cluster.keepers:
        with _store_of(keeper) as store:
            stored = Archive(store).state()
            assert stored is not None
            block = StoreLog(store).proposal(1, stored[1].header.view, stored[0])
            assert block is not None
            committee = Journal(store).committee(block.observations[0].config)
            newest.append((block, stored[1]))
    block, snapshot = max(newest, key=lambda entry: entry[0].view)
    assert committee is not None
    keys = {each.keys.address: each.keys.operator for each in cluster.keepers if each.keys}
    signers = [EcdsaSigner(keys[member.address]) for member in committee.members]
    records: list[Record] = []
    digest = digest_of(block)
    for view in range(block.view + 10, block.view + 10 + views):  # after every view with a vote
        header = replace(snapshot.header, view=view, previous=snapshot.header.hash())
        root = merkle_root(decision_leaves(cluster.spec.id, header, ()))
        snapshot = replace(snapshot, header=header, decisions=(), root=root)
        leader, payload = leader_of(committee.config, view, 4), payload_bytes(snapshot, {})
        block = replace(
            block, view=view, parent_view=block.view, parent=digest, payload=payload, root=root
        )
        digest = digest_of(block)
        signature = signers[leader].sign(vote_hash(committee, Kind.NOTARIZE, view, digest))
        block = replace(block, signer=leader, signature=signature)
        vote = vote_hash(committee, Kind.FINALIZE, view, digest)
        votes = tuple(signer.sign(vote) for signer in signers[:3])
        proof = Certificate(1, Kind.FINALIZE, view, digest, 0b111, votes)
        records += block, proof, Final(1, view, digest)
    for keeper in cluster.keepers:
        with _store_of(keeper) as store:
            StoreLog(store).write(records)
            Archive(store).add(digest, snapshot, 0)
