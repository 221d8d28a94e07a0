"""A moved or copied home runs its policy's stored code, with its memory."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.support.policies.home import running_policy, write_home
from tests.support.policies.views import market_view

POLICY = """
from policies.api import LiquidationPolicy

class Mine(LiquidationPolicy, budget_ms=2000):
    def bid(self, quote, view):
        return f"stored since {self.memory.setdefault('first', view.view)}"
"""


async def reason(home, number):
    async with running_policy(home) as policy:
        return (await policy.decide(market_view(number))).decisions[0].why


def store_absolute_paths(home):
    """Write the keys as releases up to 0.7.0 did."""
    file = home / "policy-versions/liquidation.json"
    file.write_text(file.read_text().replace('"own/mine.py', f'"{home}/own/mine.py'))
    with closing(sqlite3.connect(home / "keeper.db")) as database, database:
        database.execute(
            "UPDATE policy_state SET place = ?", (f"liquidation//{home}/own/mine.py:Mine",)
        )


@pytest.fixture
def home(tmp_path):
    (tmp_path / "old/own").mkdir(parents=True)
    (tmp_path / "old/own/mine.py").write_text(POLICY)
    return tmp_path.resolve() / "old"


@pytest.mark.parametrize("is_older", [False, True], ids=["current", "0.7.0"])
@pytest.mark.parametrize("is_absolute", [False, True], ids=["relative", "absolute"])
@pytest.mark.parametrize("move", [shutil.move, shutil.copytree])
async def test_code_and_memory_survive(home, move, is_absolute, is_older):
    write_home(home, f"{home}/own/mine.py:Mine" if is_absolute else "own/mine.py:Mine")
    assert await reason(home, 1) == "stored since 1"
    (home / "own/mine.py").write_text(POLICY.replace("stored", "edited"))
    if is_older:
        store_absolute_paths(home)
    move(home, new := home.with_name("new"))
    assert await reason(new, 2) == "stored since 1"
    shutil.rmtree(home, ignore_errors=True)
    assert await reason(new.rename(home.with_name("third")), 3) == "stored since 1"


async def test_another_file_of_the_same_name_is_another_policy(home):
    outside = home.with_name("mine.py")
    outside.write_text(POLICY)
    (home / "mine.py").write_text(POLICY.replace("stored", "other"))
    write_home(home, f"{outside}:Mine")
    assert await reason(home, 1) == "stored since 1"
    write_home(home, "mine.py:Mine")
    assert await reason(home, 2) == "other since 2"
