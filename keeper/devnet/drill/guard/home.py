"""Make the temporary home of a rehearsal.

Only listed settings and records are copied, so a setting of a later release stays out until it is
listed. The copy has no key, endpoint, relay, notification, heartbeat, exchange or policy.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from keeper.common.units import ChainId
from keeper.devnet.chains import free_port
from keeper.guard.permits import without_permit
from keeper.guard.rescue import GuardedAccount, RescueState
from keeper.guard.setup.context import GuardContext
from keeper.guard.wiring import open_store
from keeper.settings.config import Config
from keeper.settings.editing import change_settings
from keeper.transactions.sessions.session import Session
from keeper.venues.loans.protocols import BUILT_IN

NOWHERE = "http://unused.invalid"
"""Stands where the settings require a URL that nothing requests."""
_VENUE_KEYS = frozenset({
    "kind", "chain", "pool", "data", "oracle", "coin", "tokens", "sales", "router", "quoter",
    "morpho", "blue", "dollar", "pre_liquidations",
})  # fmt: skip
_BRIDGE_KEYS = frozenset({"kind", "asset", "p50_s", "p95_s", "fee_ppm", "fee_fixed", "patience_s"})


def copied_settings(
    original: Config, chains: Collection[ChainId], services: Mapping[str, str]
) -> dict[str, Any]:
    """Return the content of `keeper.toml` for some of a home's chains, with local `services`."""
    venues = {
        name: {key: row[key] for key in row if key in _VENUE_KEYS} | {"liquidate": False}
        for name, row in original.venues.items()
        if row.get("kind") in BUILT_IN and row.get("chain") in chains
    }
    bridges = {}
    for name, row in original.bridges.items():
        ends = {chain: end for chain, end in row["chains"].items() if int(chain) in chains}
        if name in services and len(ends) > 1:
            bridges[name] = {key: row[key] for key in row if key in _BRIDGE_KEYS}
            bridges[name] |= {"service": services[name], "chains": ends}
    return {
        "node": {"mode": "live"},
        "http": {"port": free_port()},
        "chains": {str(chain): {"rpc": [NOWHERE]} for chain in chains},
        "venues": venues,
        "bridges": bridges,
    }


def left_out(original: Config, services: Collection[str]) -> list[str]:
    """Name the settings that a real rescue could use, and that are not copied."""
    venues = original.venues.items()
    return [
        *(f"the bridge {name}" for name in original.bridges if name not in services),
        *(f"the further sale routes of {name}" for name, row in venues if row.get("routes")),
        *["private relays"] * any(original.relays.values()),
    ]


def copy_records(
    original: Config, copy: GuardContext, owner: bytes, payer: bytes = b""
) -> list[str]:
    """Copy an owner's loans with their orders and spending, and name the accounts left out.

    Other addresses' loans are copied too if their orders use the funds of the same payer.
    """
    if not (original.home / "guard.db").exists():
        return []
    with closing(open_store(original, read_only=True)) as source, copy.open_database() as target:
        others, signed, rescues = [], source.signed_orders(), source.rescues()
        accounts, payers = source.guarded_accounts(), {owner, payer}
        paid_by = {key: {one.order.terms.owner for one in some} for key, some in signed.items()}
        payers.update(*(paid_by.get(one.key, ()) for one in accounts if one.owner == owner))
        if intent := source.intent(owner):
            target.save_intent(intent)
            payers.add(intent.payer)
        for key, known in source.known_loans().items():
            target.save_known_loan(key, known)
        for account in accounts:
            if account.owner != owner and payers.isdisjoint(paid_by.get(account.key, ())):
                others.append("other addresses, which share the guard's account")
            elif account.venue.partition("/")[0] not in copy.settings.venues:
                others.append(f"the account at {account.venue}")
            else:
                target.save_account(account)
                target.save_signed(account, *signed.get(account.key, ()))
                if unwind := source.order(account):
                    target.save_order(account, unwind)
                target.save(
                    # An open rescue counts against the limit, and must not be sent again.
                    rescue.ended(RescueState.DONE, rescue.ended_s or rescue.began_s, rescue.result)
                    for rescue in rescues
                    if rescue.account == account.key
                    and rescue.state in (RescueState.OPEN, RescueState.DONE)
                )
    return list(dict.fromkeys(others))


def lacks_permit(original: Config, loans: Sequence[GuardedAccount]) -> bool:
    """Return whether a home has stored one of some loans, and withholds its own funds from it."""
    if not (original.home / "guard.db").exists():
        return False
    with closing(open_store(original, read_only=True)) as store:
        return bool(without_permit(store, loans) & {one.key for one in store.guarded_accounts()})


class CopiedHome(GuardContext):
    """A home with these settings and without keys, whose guard has the address `keeper`."""

    def __init__(
        self, folder: Path, settings: Mapping[str, Any], session: Session, keeper: bytes
    ) -> None:
        (folder / "keeper.toml").write_text("")
        change_settings(folder, settings)
        super().__init__(folder, lambda _: session)
        self._keeper = keeper

    @property
    def address(self) -> bytes:
        """The guard's account in the original home."""
        return self._keeper
