"""The dashboard of a standalone keeper: its chains, venues and earnings.

In a status, `trouble` is the current error, and `acts` counts the liquidation attempts by outcome.
`notes` holds warnings, such as the setup that live mode still needs.
In a section, `say` is the summary sentence and `standing` the label of a row's `state`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import chain_name, count, keeper_name, sentence, title
from keeper.common.units import ChainId
from keeper.liquidator.dashboard import bids_summary, venue_rows
from keeper.liquidator.services import NOT_SENT
from keeper.node.dashboard.earnings import Earnings
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.objects import ChainStateRow, NetworkSection
from keeper.node.dashboard.receipts import record_liquidation
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.settings.config import Config
from keeper.transactions.ledger import TransactionLedger
from policies.records.format import Entry, ReceiptEntry


class StandaloneDashboard:
    """The dashboard's data source for a standalone keeper.

    Args:
        config: provides the modes.
        address: the operator's address.
        chains: the chains that the keeper follows.
        status: returns a chain's status: `head`, `final`, `trouble`.
        gas: the balances of the sending accounts.
        venue_statuses: returns `venue` and `trouble` of each, and `acts` and `notes` once open.
        event_log, ledger: the recorded earnings and gas payments.
        native_price: returns a chain's native token price in 10**-8 USD, or 0 if it is unknown.
    """

    def __init__(
        self,
        config: Config,
        address: bytes,
        chains: Iterable[ChainId],
        status: Callable[[ChainId], Mapping[str, Any]],
        gas: GasBalanceMonitor,
        venue_statuses: Callable[[], Sequence[Mapping[str, Any]]],
        event_log: EventLog,
        ledger: TransactionLedger,
        native_price: Callable[[ChainId], int] = lambda _: 0,
    ) -> None:
        self._config, self._address = config, address
        self._chains, self._status, self._venue_statuses = tuple(chains), status, venue_statuses
        self._earnings = Earnings(event_log.income, ledger, gas, native_price)
        self._event_log = event_log

    def on_record_entry(self, entry: Entry) -> None:
        """Log an entry of the node's policy record if it is a receipt, and record its earnings."""
        if isinstance(entry, ReceiptEntry):
            record_liquidation(self._event_log, entry)

    def name(self) -> str:
        """Return this keeper's name and mode."""
        return f"{keeper_name(self._address)}, {self._config.modes_text}"

    def status_sentence(self) -> str:
        """Return the status sentence for when there is no alert."""
        venue_statuses = self._venue_statuses()
        on = f" and works on {count(len(venue_statuses), 'venue')}" if venue_statuses else ""
        sentences = [f"It follows {count(len(self._chains), 'chain')}{on}."]
        unsent = sum(
            venue_status.get("acts", {}).get(outcome, 0)
            for venue_status in venue_statuses
            for outcome in NOT_SENT  # the outcomes in shadow and dry mode, which send nothing
        )
        if unsent:
            mode = self._config.mode_of("liquidation")
            predicted = truncated_dollars(
                sum(venue_status.get("predicted_uusd", 0) for venue_status in venue_statuses)
            )
            sentences.append(
                f"In {mode} mode it liquidates nothing:"
                f" {count(unsent, 'liquidation')} would have earned {predicted}."
            )
        sentences += [
            sentence(f"{venue_status['venue']}: {venue_status['notes']}")
            for venue_status in venue_statuses
            if venue_status.get("notes")
        ]
        sentences += [
            sentence(f"{venue_status['venue']}: {bids}")
            for venue_status in venue_statuses
            if (bids := bids_summary(venue_status))
        ]
        return " ".join(sentences)

    def poll(self, now: float) -> None:
        """Book the gas of new transactions."""
        self._earnings.poll()

    def sections(self, now: float) -> dict[str, dict[str, Any]]:
        """Return the dashboard sections."""
        rows = []
        for chain in self._chains:
            reported = self._status(chain)
            rows.append(
                ChainStateRow(
                    id=str(chain),
                    name=title(chain_name(chain)),
                    state=Urgency.ACT if reported["trouble"] else Urgency.FINE,
                    label="silent" if reported["trouble"] else "read",
                    final=reported["final"],
                    head=reported["head"],
                    age_s=reported.get("age_s"),
                ).json()
            )
        summary = "This is a standalone keeper. To join a network, see: keeper network join --help"
        network = NetworkSection(
            title="Chains",
            caption=summary,
            members=[],
            chains=rows,
            venues=venue_rows(self._venue_statuses()),
        ).json()
        return {"network": network, "money": self._earnings.section()}
