"""Fixtures for a trader's client at two real venues, with a keeper that works while it waits.

A module imports those that it needs. It replaces `folder` or `net` for other chains or terms.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from keeper.trader import Client
from keeper.trader.connection import session
from tests.support.chains.trader_chains import (
    HUB,
    OTHER_VENUE,
    VENUE,
    ApprovingKeeper,
    reverting,
    running_chains,
)

Served = tuple[Client, ApprovingKeeper]


@pytest.fixture(scope="module")
def folder(anvil_binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("net")
    with running_chains(anvil_binary, directory, (HUB, VENUE, OTHER_VENUE)):
        yield directory


@contextmanager
def served(folder: Path, client: Client, dollars: int) -> Iterator[Served]:
    """Yield a client that has deposited, and its keeper. The chains are reverted afterwards."""
    keeper = ApprovingKeeper(folder, client.connection.account)
    is_working = False

    def work(_: float) -> None:
        nonlocal is_working
        if not is_working:  # the keeper's own connection waits for receipts too
            is_working = True
            keeper.work()
            is_working = False

    clock = SimpleNamespace(monotonic=time.monotonic, sleep=work)
    with patch.object(session, "time", clock), reverting(client):
        keeper.fund_pools()
        client.deposit(dollars, chain=HUB)
        yield client, keeper


@pytest.fixture
def client(net: Served) -> Client:
    return net[0]


@pytest.fixture
def keeper(net: Served) -> ApprovingKeeper:
    return net[1]


def pass_time(client: Client, seconds: int) -> None:
    """Mine a later block on every chain."""
    for chain in client.connection.chains:
        client.connection.request(chain.id, "evm_increaseTime", seconds)
        client.connection.request(chain.id, "evm_mine")
