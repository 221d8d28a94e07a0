"""Commands that create and use a standalone home with a password."""

import json

from typer.testing import CliRunner

from keeper.cli.main import app

INIT = ("init", "--standalone", "--quick-keys", "--rpc", "base=http://127.0.0.1:9")


def keeper(*arguments):
    done = CliRunner().invoke(
        app, arguments, env={"KEEPER_PASSWORD": "secret"}, catch_exceptions=False
    )
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout) if "--json" in arguments else done.output
