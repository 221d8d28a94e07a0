"""`keeper wallet income` shows the ledger, and never overwrites a file with its export."""

import json
from contextlib import closing

from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.storage.store import Store
from keeper.node.income.ledger import IncomeLedger
from policies.records.income import IncomeEntry, IncomeKind


def test_the_ledger_is_shown_and_exported(tmp_path):
    def run(*words):
        env = {"KEEPER_HOME": str(tmp_path / "home"), "KEEPER_PASSWORD": "secret"}
        return CliRunner().invoke(app, words, env=env)

    run("init", "--standalone", "--quick-keys", "--rpc=base=http://127.0.0.1:1")
    assert json.loads(run("wallet", "income", "--json").stdout)["net_uusd"] == 0
    with closing(Store(tmp_path / "home/keeper.db")) as store:
        IncomeLedger(store).book(IncomeEntry(IncomeKind.DELIVERIES, b"1", 2_500_000, "filling"))
    file = tmp_path / "income.csv"
    assert "$2.50" in run("wallet", "income", "--csv", str(file)).stdout
    assert "File exists" in str(run("wallet", "income", "--csv", str(file)).exception)
    assert ",filling,,deliveries,,2.500000," in file.read_text()
    assert run("wallet", "income", "--csv", "-").stdout == file.read_text()
