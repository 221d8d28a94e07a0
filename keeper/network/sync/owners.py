"""Copy the account owners' public keys from members, so that a newcomer searches no old logs.

    OWNERS   vault ‖ account ─▶ the last block searched for that vault, and the next accounts' keys

A key proves itself, because the account's id derives from it. A member can only omit keys, so a
block counts as searched once f + 1 members have searched it.
"""

from collections.abc import Callable, Container
from contextlib import suppress

import trio

from keeper.common.storage.codec import Codec
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.flows.standing.margin_table import MAX_INDEX, AccountOwner
from keeper.network.epoch.state_transfer import PART_INTERVAL_S
from keeper.network.sync.table_client import ask, until_enough
from p2p.port import Network, StreamProtocol
from p2p.types import Committee

PAGE_OWNERS = 2_000
"""The keys in one response, which a member reads in a few milliseconds."""
MAX_PAGES = 500
"""The responses that are taken from one member: a million accounts."""
OwnerPage = tuple[int, tuple[tuple[bytes, bytes, int], ...]]
"""The last searched block or -1, and (account, key, index) in the order of the accounts."""
PAGE_CODEC = Codec[OwnerPage](OwnerPage)


class OwnerCopier:
    """Asks the members of the active committee, which `committee` returns."""

    def __init__(self, p2p: Network, committee: Callable[[], Committee | None]) -> None:
        self._p2p, self._committee = p2p, committee

    async def copy(
        self, vault: bytes, accounts: Container[bytes], enough: int
    ) -> tuple[int, dict[bytes, AccountOwner]]:
        """Return the block up to which a vault is searched, or -1, and these accounts' owners.

        Slow members are not awaited once that block has reached `enough`.
        """
        while (committee := self._committee()) is None:
            await aligned_sleep(1)
        owners: dict[bytes, AccountOwner] = {}
        blocks = [-1] * committee.size

        def keep(page: OwnerPage) -> None:
            for account, key, index in page[1]:
                if account in accounts and account not in owners and 0 <= index < MAX_INDEX:
                    owner = AccountOwner(key, index)
                    if owner.account(committee.network) == account:
                        owners[account] = owner

        async def collect(peer: bytes) -> None:
            blocks.append(await self._read(peer, vault, keep))

        def searched() -> int:
            return sorted(blocks, reverse=True)[committee.faults]

        peers = [member.peer_id for member in committee.members if member.peer_id != self._p2p.me]
        await until_enough(peers, collect, lambda: searched() >= enough)
        return searched(), owners

    async def _read(self, peer: bytes, vault: bytes, keep: Callable[[OwnerPage], None]) -> int:
        """Pass on a member's pages, and return the block that all of them cover, or -1."""
        after, blocks = bytes(32), []
        with suppress(ValueError):  # no answer, a malformed one, or an invalid key
            for _ in range(MAX_PAGES):
                raw = await ask(self._p2p, peer, StreamProtocol.OWNERS, vault + after)
                block, rows = page = PAGE_CODEC.decode(raw)
                await trio.to_thread.run_sync(keep, page)
                blocks.append(block)
                if len(rows) < PAGE_OWNERS:
                    return min(blocks)
                if rows[-1][0][:32] <= after:
                    break
                after = rows[-1][0][:32]
                await trio.sleep(PART_INTERVAL_S)
        return -1
