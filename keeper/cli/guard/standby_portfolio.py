"""The standby orders in `keeper portfolio`."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from keeper.cli.common.output import print_out
from keeper.cli.guard import standby_text
from keeper.common.errors import FlowkeeperError
from keeper.guard.portfolio import PortfolioOptions
from keeper.settings.config import Config
from keeper.trader import Client, LockedOrder
from keeper.trader.standby.quote import CONTRACT


@dataclass(frozen=True, slots=True)
class StandbyListing:
    """An owner's open orders, or the `error` that kept them from being read."""

    client: Client
    orders: Sequence[LockedOrder] = ()
    error: str = ""

    def json(self) -> dict[str, Any]:
        """Return the keys that the section adds to the portfolio."""
        orders = list(map(standby_text.order_json, self.orders))
        return {"standby": {"orders": orders, "error": self.error}}

    def print(self) -> None:
        """Print the section."""
        for order in self.orders:
            standby_text.print_order(self.client, order)
        if self.error:
            print_out(f"IT IS UNKNOWN WHETHER ANYBODY IS ON DUTY: {self.error}")
        elif not self.orders:
            print_out("no standby order: no keeper of the network is on duty for this address")


def reader(
    address: str,
    network: Path | None,
    settings: Config | None,
    options: PortfolioOptions,
    urls: Sequence[str],
) -> Callable[[], StandbyListing] | None:
    """Return the blocking function that reads the section; None if the network has no such orders.

    `network` takes precedence over the network of the home's `settings`, and the keepers' `urls`
    over the one in the `options`.
    """
    api = options.urls.get("flowkeeper") or options.urls.get("network")
    if network is None and settings is not None:
        network, api = settings.network_file, api or options.sections["flowkeeper"]["url"]
    rpc = {int(chain): urls for chain, urls in options.rpc.items()}
    client = Client(network or Path(), address=address, rpc=rpc, api=urls or ([api] if api else ()))

    def read() -> StandbyListing:
        try:
            return StandbyListing(client, client.standby.show())
        except FlowkeeperError as error:
            return StandbyListing(client, error=str(error))

    return read if any(chain.contract(CONTRACT) for chain in client.connection.chains) else None
