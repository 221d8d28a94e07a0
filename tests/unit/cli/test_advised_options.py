"""Each option that a message advises exists on the command that it names, or that prints it."""

import re
from functools import cache

import pytest
import typer

from keeper.cli.common.options import Api
from keeper.cli.main import app
from tests.support.command_reach import Source
from tests.support.generated.reference_pages import below

pytestmark = pytest.mark.slow
OPTION = r"(?<![\w-])--[a-z][a-z0-9-]*[a-z0-9](?![\w{-])"
NAMED = r"\bkeeper((?: [a-z][a-z-]*)+)((?:(?!\bkeeper |[.,;:] |\))[^`\n])*)"
"""A command's words, and its arguments up to the end of the quotation or the clause."""
ADVICE = r"(?i)\b(add|give|use|pass|name|choose|set|raise|lower|try|repeat|run|accept|with)\b"
SCENARIOS = "devnet up"
"""Its scenarios build their own clients, for the keepers that it has started."""
NO_KEEPER = "keeper.trader.account.keepers.answers.NO_KEEPER"
NOT_ADVISED = {
    r".*: keeper.chain.http.* --http$": "It is an option of geth.",
    r".*: keeper.*.web3signer.* --http-host-allowlist": "It is an option of web3signer.",
    r".*: (keeper.node.systemd.TEMPLATE|policies.authoring.scaffold)": "It is a generated file.",
    r"venue new: keeper.venues.scaffold._README --(with-)?editable": "It is an installer's option.",
    r".*: keeper.guard.setup.advice.* --stop-loss": "The text is followed by `keeper guard add`.",
    r"(devnet up|policy days): policies.data.(market_names|parsing|series)": (
        "`without_advice` removes that clause."
    ),
    r"policy signal: policies.data.parsing.day_first": "The command replaces that message.",
    r"(devnet \w+|init): keeper.settings.config.load": "It loads a home that Flowkeeper created.",
    r"guard rehearse: keeper.guard.setup.(signing.(page|requests)|text)": "It shows no page.",
    r"network approve lift: .*Governor.send": "A member sends its own vote.",
    r"guard remove: .* --signature": "It asks only for transactions.",
    r"trade (account triggers|intent open): .*confirm_and_run": "It asks for no confirmation.",
    r"trade intent hold: .*refuse_beside_flow": "It sets no trigger.",
    r"(network governor show|portfolio|trade flow draft|trade pool rates): .*Client.__init__": (
        "It always gives an address."
    ),
}
"""Why a command does not advise an option that it can reach, by "COMMAND: DEFINITION OPTION"."""


@cache
def source():
    return Source("keeper", "policies")


@cache
def commands():
    tree = below(typer.main.get_command(app), "keeper")
    return {name.removeprefix("keeper "): command for name, command in tree}


@cache
def reached(path):
    command = commands()[path]
    return source().reached_by(command) if command.callback else set()


@cache
def options_of(path):
    params = commands()[path].params
    return {"--help", *(flag for param in params for flag in (*param.opts, *param.secondary_opts))}


def named_commands(text):
    """Yield the path and the options of each command that a text names."""
    for words, rest in re.findall(NAMED, text):
        parts = words.split()
        paths = (" ".join(parts[:count]) for count in range(len(parts), 0, -1))
        if path := next((path for path in paths if path in commands()), None):
            yield path, set(re.findall(OPTION, rest))


def test_a_named_command_has_the_options_that_follow_it():
    named = [
        (name, path, options)
        for name in source().nodes
        for text in source().messages(name)
        for path, options in named_commands(text)
        if options and not hasattr(commands()[path], "list_commands")
    ]
    assert len(named) > 50
    assert [
        (name, path, used - options_of(path))
        for name, path, used in named
        if used - options_of(path)
    ] == []


def advised_options(name):
    """Yield the options that a definition advises, except in a clause that names their command."""
    for text in source().messages(name):
        for clause in (
            re.split(r"; |, or ", text) if " " in text and re.search(ADVICE, text) else ()
        ):
            named = {flag for path, _ in named_commands(clause) for flag in options_of(path)}
            yield from set(re.findall(OPTION, clause)) - named


def test_a_command_has_the_options_that_its_messages_advise():
    advised = {name: set(advised_options(name)) for name in source().nodes}
    assert "--api" in advised[NO_KEEPER]
    assert NO_KEEPER in reached("trade intent protect")
    lacking = {
        f"{path}: {name} {option}"
        for path in commands()
        for name in reached(path)
        for option in advised[name] - options_of(path)
    }
    excused = {pattern: set(filter(re.compile(pattern).match, lacking)) for pattern in NOT_ADVISED}
    assert sorted(lacking.difference(*excused.values())) == []
    assert [pattern for pattern, lines in excused.items() if not lines] == []


def test_every_command_that_builds_a_client_takes_the_shared_option_for_keepers():
    builders = [
        path
        for path in commands()
        if "keeper.trader.client.Client.__init__" in reached(path) and path != SCENARIOS
    ]
    helps = {
        path: [param.help for param in commands()[path].params if "--api" in param.opts]
        for path in builders
    }
    assert {"trade intent protect", "trade flow open", "guard standby show"} <= helps.keys()
    assert [path for path in builders if helps[path] != [Api.__metadata__[0].help]] == []
