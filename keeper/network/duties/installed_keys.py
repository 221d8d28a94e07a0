"""Find out whether a committee change would replace a key that a chain has installed.

That key alone can complete the change (keeper/network/epoch/pending_keys.py).
"""

from collections.abc import Iterable

from keeper.chain.index.watcher import Watcher
from keeper.common.formatting import chain_name
from keeper.contracts import encode_call
from keeper.contracts.leaves import COMMITTEE_CHANGE
from keeper.contracts.records.committee import pending
from keeper.snapshot.decisions import Decision


async def conflict_with_installed_key(decision: Decision, watchers: Iterable[Watcher]) -> str:
    """Return why a decision must not be relayed, or an empty text.

    A chain that was given another key is asked at its head, where an activation shows first.

    Raises:
        RemoteFault: such a chain cannot be read.
    """
    if decision.kind != COMMITTEE_CHANGE.name:
        return ""
    epoch, key = decision.fields[:2]
    assert isinstance(epoch, int)
    for watcher in watchers:
        spec, final, chain = watcher.spec, watcher.index.newest, watcher.chain
        change = pending(spec, final.table, epoch) if final else None
        if change and change.group_key != key and (contract := spec.contract("Committee")):
            query = encode_call("Committee", "group_key", epoch)
            installed = await chain.call(contract, query, (await chain.head()).ref)
            if int.from_bytes(installed) not in (0, key):
                return f"{chain_name(spec.id)} has installed another key for epoch {epoch}"
    return ""
