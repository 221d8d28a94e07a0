"""The dashboard's table of network accounts."""

from types import SimpleNamespace
from unittest.mock import Mock

from keeper.common.units import PPM
from keeper.network.status.accounts import NetworkAccounts
from tests.support.models.clearing import ETH, INSURANCE, USD, A, B, ClearingEnv, trader

COIN = 10**8


class Table:
    """A model network and the table of its accounts."""

    def __init__(self):
        self.env, self.routes = ClearingEnv(rules=()), SimpleNamespace(newest=None, sealed=None)
        self.accounts = NetworkAccounts(
            self.env.network,
            lambda: self.routes,
            Mock(**{"last_for.return_value": None}),
        )

    def hold(self, account, dollars, coins=1):
        self.env.chains[A].set_balance(account, self.env.token(A), dollars * USD)
        self.env.chains[B].set_position(account, ETH, coins * COIN, -2_000 * coins * USD)

    def poll(self):
        self.routes.newest = self.env.view()
        self.accounts.poll(self.env.number)
        return self.routes.newest.margins


def test_every_unhealthy_account_is_counted():
    table = Table()
    for number in range(300):
        table.hold(trader(number), 20)
    table.poll()
    assert "300 are unhealthy" in table.accounts.summary()


def test_the_traders_are_listed_by_health_and_the_system_accounts_only_counted():
    table = Table()
    for account, dollars in ((trader(1), 900), (trader(2), 300), (INSURANCE, 100)):
        table.hold(account, dollars)
    table.poll()
    assert table.accounts.summary().startswith("2 accounts and 1 unlisted system account, with $")
    assert table.accounts.find("") == ["0x" + trader(number).hex() for number in (2, 1)]


def test_a_history_stays_with_its_account_while_others_come_and_leave():
    table, (closed, stays, new) = Table(), sorted(map(trader, range(3)))
    table.hold(closed, 100), table.hold(stays, 200)
    lowest = table.poll()[stays].health_ppm
    table.hold(closed, 0, coins=0), table.hold(stays, 300)
    table.poll()
    table.hold(new, 400)
    newest = table.poll()[new].health_ppm
    assert PPM < lowest < newest
    assert [table.accounts.lowest_health(at) for at in (closed, stays, new)] == [
        None,
        lowest,
        newest,
    ]


def test_a_simulated_price_fall_keeps_its_released_outcome_codes():
    table = Table()
    table.hold(trader(1), 400)
    table.poll()
    falls = table.accounts.row("0x" + trader(1).hex())["falls"]
    assert [row["then"] for row in falls] == ["fine", "liquidated", "liquidated"]


def test_a_short_is_shown_after_rises():
    table = Table()
    table.hold(trader(1), 400, coins=-1)
    table.poll()
    falls = table.accounts.row("0x" + trader(1).hex())["falls"]
    assert [(row["move"], row["then"]) for row in falls[::2]] == [
        ("Prices +10 %", "fine"),
        ("Prices +30 %", "liquidated"),
    ]


def test_holdings_have_the_prices_of_their_health():
    table = Table()
    table.hold(trader(1), 200)
    table.poll()
    table.env.prices[ETH] = 1_790 * 10**8
    table.poll()
    row = table.accounts.row("0x" + trader(1).hex())
    assert (row["health_ppm"], sum(leg["uusd"] for leg in row["legs"])) == (0, -10 * USD)
