"""All commands share the syntax of chains, durations, health factors, percentages and amounts."""

import re
from functools import cache
from pathlib import Path

import pytest
import typer

import keeper.cli
from keeper.cli.common import options
from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.options import AMOUNT, CHAIN, DURATION, HEALTH, PERCENT
from keeper.cli.main import app
from tests.support.generated.reference_pages import below

KINDS = {
    CHAIN: r"--(chain|hub) |\S+ The chain that",
    DURATION: r"--(\S*(within|timeout|seconds|days|-s|-time|-age)|wait|for|by) "
    r"|\S+ (Seconds|Time (to|until))",
    HEALTH: r"--(health|floor) |\S+ (The )?(?i:health factor)",
    PERCENT: r"--(\S+-ppm|slippage|move|shock|gap) .*|.*\bin (ppm|ppb|%)|--fee .* share of",
    AMOUNT: r"--(\S*amount|max|fee|budget) |\S+ Dollars|.* in (dollars|USD)",
}
"""How an option's name and help reveal its kind. The first match applies."""
LISTS_OF_PAIRS = {"network new --chain"}
"""Its values are CHAIN=URL."""


@cache
def commands():
    tree = below(typer.main.get_command(app), "keeper")
    return {name.removeprefix("keeper "): command for name, command in tree}


def options_by_kind():
    for path, command in commands().items():
        for param in command.params:
            name, text = f"{path} {param.opts[0]}", f"{param.opts[0]} {param.help or ''}"
            if (
                param.param_type_name == "option"
                and not param.is_flag
                and name not in LISTS_OF_PAIRS
            ):
                kinds = [kind for kind, pattern in KINDS.items() if re.match(pattern, text)]
                if param.metavar in KINDS or kinds:
                    yield name, param, (kinds or [param.metavar])[0]


def value(param, text):
    return param.process_value(typer.Context(commands()["run"]), text)


def test_every_option_of_a_kind_declares_it():
    found = list(options_by_kind())
    assert {kind for _, _, kind in found} == set(KINDS)
    assert [(name, kind) for name, param, kind in found if param.metavar != kind] == []


def test_every_numeric_option_of_a_kind_reads_the_same_forms():
    """Each pair of forms has one value, and a bare number keeps the option's unit."""
    forms = {
        CHAIN: [("base", "8453")],
        DURATION: [("1s", "1"), ("10s", "10"), ("1m", "60"), ("30d", "30")],
        HEALTH: [("1.25", "1250000"), ("1.25", "1.250")],
        PERCENT: [("0.5%", "5000"), ("0.5 %", "5000000")],
        AMOUNT: [("1,000", "1000")],
    }

    def agree(param, first, second):
        try:
            return value(param, first) == value(param, second) == float(second)
        except typer.BadParameter:
            return False

    wrong = [
        name
        for name, param, kind in options_by_kind()
        if param.type_descriptor.annotation in (int, float)
        and not any(agree(param, *pair) for pair in forms[kind])
    ]
    assert wrong == []


def test_only_the_shared_parser_reads_a_percent_sign():
    folder = Path(keeper.cli.__file__).parent
    users = {path.name for path in folder.rglob("*.py") if 'suffix("%")' in path.read_text()}
    assert users == {"amounts.py"}


def test_a_command_that_signs_for_a_trader_takes_the_network_its_endpoints_and_a_key():
    signing = {
        path: flags
        for path, command in commands().items()
        if "--key" in (flags := {flag for param in command.params for flag in param.opts})
        and path.startswith("trade ")
    }
    assert len(signing) >= 25
    others = [path for path, flags in signing.items() if not {"--network", "--rpc"} <= flags]
    assert others == ["trade bitcoin exit"]  # it needs only a Bitcoin node


@pytest.mark.parametrize(
    ("option", "accepted", "refused"),
    [
        (options.chain_option(""), {" Base ": 8453, "31501": 31501}, ["bsae", "-1", ""]),
        (
            options.duration_option("", minimum=1, maximum=86_400),
            {"90": 90, "1h30m": 5_400, "1_000": 1_000},
            ["0", "0s", "2d", "1.5", "10x", "nan", "1e999999"],
        ),
        (options.duration_option("", whole=False), {"0.5": 0.5, "0": 0, "2m": 120}, ["-1"]),
        (options.duration_option("", unit_s=86_400), {"30": 30, "48h": 2}, ["12h"]),
        (options.health_ppm_option(""), {"1.15": 1_150_000, "1150000": 1_150_000}, ["2", "1,15"]),
        (options.percent_option("", maximum=10**6), {"1%": 10_000, "1": 1}, ["101%", "0.5", "%"]),
        (options.amount_option(""), {"$250,000": 250_000, "1e3": 1_000}, ["1,50", "0.5", "inf"]),
        (options.amount_option("", dollars=False), {"1,000": 1_000}, ["$1"]),
    ],
)
def test_a_value_is_read_exactly_or_refused(option, accepted, refused):
    assert {text: option.parser(text) for text in accepted} == accepted
    for text in refused:
        with pytest.raises(typer.BadParameter):
            option.parser(text)


@pytest.mark.parametrize(("name", "text"), [("--fee", "1"), ("--total", "5.000")])
def test_an_order_is_not_signed_with_a_number_that_has_two_readings(name, text):
    (param,) = (param for param in commands()["guard add"].params if name in param.opts)
    with pytest.raises(typer.BadParameter):
        value(param, text)


def test_a_chain_may_be_named_inside_a_value():
    typed = ("base:USDC", "Base:ethereum=500", "10=5", "moon:USDC")
    assert list(map(with_chain_ids, typed)) == ["8453:USDC", "8453:1=500", "10=5", "moon:USDC"]
