"""What a keeper without a network tells its owner: its chains, its venues, its money."""

import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from keeper.chain.port import Chain
from keeper.common.units import ChainId
from keeper.guard.wiring import liquidator_chains
from keeper.node.dashboard.earnings import Earnings
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.formatting import chain_name, count, dollars, sentence, short, title
from keeper.node.dashboard.receipts import book, tell_act
from keeper.node.dashboard.venues import bids_say, venue_rows
from keeper.node.monitoring.alerts import Alert, Remedy, Urgency
from keeper.node.monitoring.gas_balance import STANDALONE_EVERY_S, GasBalanceMonitor
from keeper.node.monitoring.network_checks import machine, unread, unworked
from keeper.policy_runtime.venue.runner import NOT_SENT
from keeper.settings.config import Config
from keeper.transactions.ledger import TransactionLedger
from policies.records.format import Entry, Received

FIRST_S = 15.0
"""How long a chain may take to answer for the first time."""


class StandaloneDashboard:
    """The source of a page for one keeper alone.

    Args:
        config: where it lives, and what it may do with its keys.
        address: of its operator key.
        chains: that it follows.
        status: what a chain's follower says: `head`, `final`, `trouble`.
        senders: the addresses that it sends from, by what they are for.
        desks: what its venues say: `venue`, `trouble`; of those at work, `acts` and `notes` too.
        diary, ledger: what was earned, and paid for gas.
        unsigned: accounts whose keys cannot be had now, and why.
        coin_price: of a chain's native token in 10**-8 USD, or 0 if it is unknown.
    """

    def __init__(
        self,
        config: Config,
        address: bytes,
        chains: Mapping[ChainId, Chain],
        status: Callable[[ChainId], Mapping[str, Any]],
        senders: Mapping[str, bytes],
        desks: Callable[[], Sequence[Mapping[str, Any]]],
        diary: EventLog,
        ledger: TransactionLedger,
        unsigned: Callable[[], Mapping[bytes, str]] = dict,
        coin_price: Callable[[ChainId], int] = lambda _: 0,
    ) -> None:
        self._config, self._address = config, address
        self._chains, self._status, self._desks = tuple(chains), status, desks
        self._began = math.inf
        paying = senders if config.node.mode == "live" else {}
        # The guard reads its own gas with its other balances, so only liquidators are polled here.
        polled = {chain: chains[chain] for chain in liquidator_chains(config) if chain in chains}
        self._purse = GasBalanceMonitor(polled, paying, time.time, unsigned, STANDALONE_EVERY_S)
        self._money = Earnings(diary, ledger, self._purse, coin_price)
        self._diary = diary

    async def run(self) -> None:
        """Read balances and clocks until cancelled."""
        await self._purse.run()

    def hear(self, entry: Entry) -> None:
        """Take an entry of the record: receipts are what was done, and what it brought."""
        if isinstance(entry, Received):
            book(self._diary, entry)
            tell_act(self._diary, entry)

    def name(self) -> str:
        """Return this keeper's name, and what it may do."""
        return f"Keeper {short(self._address)}, {self._config.modes_text}"

    def say(self) -> str:
        """Return the sentence for when nothing is wrong."""
        desks = self._desks()
        on = f" and works on {count(len(desks), 'venue')}" if desks else ""
        told = [f"It follows {count(len(self._chains), 'chain')}{on}."]
        acts = sum(desk.get("acts", {}).get(ended, 0) for desk in desks for ended in NOT_SENT)
        if acts:
            mode = self._config.mode_of("liquidation")
            worth = dollars(sum(desk.get("predicted_uusd", 0) for desk in desks))
            told.append(
                f"In {mode} mode it sends nothing:"
                f" {count(acts, 'liquidation')} would have brought {worth}."
            )
        told += [
            sentence(f"{desk['venue']}: {desk['notes']}") for desk in desks if desk.get("notes")
        ]
        told += [sentence(f"{desk['venue']}: {bids}") for desk in desks if (bids := bids_say(desk))]
        return " ".join(told)

    def look(self, now: float) -> None:
        """Note when it was first looked at."""
        self._began = min(self._began, now)

    def troubles(self, now: float) -> Iterator[Alert]:
        """Yield everything that is wrong now."""
        yield from machine(self._config.home)
        for chain in self._chains:
            said = self._status(chain)
            if said["head"] is None and now - self._began < FIRST_S:
                yield Alert(
                    "starting", str(chain), f"it asks {chain_name(chain)} for its newest block"
                )
            elif said["trouble"]:
                yield unread(chain, str(said["trouble"]))
            elif said.get("warnings"):
                step = Remedy("Check the endpoints:", "keeper doctor")
                yield Alert("endpoint", str(chain), "; ".join(said["warnings"])[:300], (step,))
        yield from self._purse.troubles()
        yield from unworked(self._desks())

    def parts(self, now: float) -> dict[str, dict[str, Any]]:
        """Return the parts of the page."""
        rows = []
        for chain in self._chains:
            said = self._status(chain)
            rows.append(
                {
                    "id": str(chain),
                    "name": title(chain_name(chain)),
                    "state": Urgency.ACT if said["trouble"] else Urgency.FINE,
                    "standing": "silent" if said["trouble"] else "read",
                    "final": said["final"] or said["head"],
                    "age_s": said.get("age_s"),
                }
            )
        say = "This keeper works without a network. To join one, run: keeper join"
        network = {"title": "Chains", "say": say, "members": [], "chains": rows}
        network |= {"venues": venue_rows(self._desks())}
        return {"network": network, "money": self._money.part()}
