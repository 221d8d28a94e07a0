"""`keeper network committee`: distributed key generation, run by each operator on its own machine.

    join      each operator writes card.json: its address, peer id and multiaddr, signed by
              its operator key and its peer key
    create    any operator writes committee.json from all cards; its config hash identifies it
    accept    each operator confirms the config hash, runs the ceremony and stores its share
    status    shows this home's shares and verifies them
    recover   restores a lost share from the ceremony's public record
    reshare   creates new shares of the same key, after a share alone has leaked

A plan (`CeremonyPlan`) is the content of the committee file. Members are numbered from 0 in the
order of their cards, in all options and output; a seat is that number. Only `identifier` in the
output of `status` counts from 1: it is the member's identifier in FROST, the threshold signature
scheme.

There is no trusted dealer, secrets are encrypted in transit, and key files are never overwritten. A
failed ceremony names the missing or faulty members; only a new key can be made without them.
"""

from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.loop import run_async
from keeper.cli.common.options import duration_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_rows, print_value
from keeper.cli.network.resume import resume
from keeper.common.errors import ConfigError
from keeper.network.deploy.operator_ceremony import (
    CeremonyHome,
    ceremony_plan,
)
from keeper.network.epoch import committee_files, key_files
from keeper.network.epoch.committee_files import Card, CeremonyPlan
from keeper.settings import config, network
from p2p.frost import keyfile
from p2p.frost.ceremony import CeremonyTiming
from p2p.frost.keys import KeyShare
from p2p.identity import peer_id_text
from p2p.transport.multiaddrs import endpoint

RESHARE_LIMIT = (
    "A thief of a member's operator key, identity key, home or backup can also open its new share."
    " After such a theft, that member runs `keeper network bond leave` and joins with new keys, so"
    " that the next committee generates another group key."
)

app = typer.Typer(no_args_is_help=True, help="Generate and recover the committee's threshold key.")

Out = Annotated[Path, typer.Option(help="File to write; it must not exist.")]


ConfigHash = Annotated[
    str,
    typer.Option(
        "--config", help="The committee file's config hash, which all operators compared."
    ),
]
Wait = Annotated[float, duration_option("Time to wait for the other operators.", whole=False)]
Linger = Annotated[
    float, duration_option("Time to keep answering unfinished members.", whole=False)
]
QuickKeys = Annotated[bool, typer.Option(help="Use weak, fast key encryption. For devnets only.")]


def _write(path: Path, text: str) -> None:
    try:
        with path.open("x") as file:
            file.write(text)
    except FileExistsError as error:
        raise ConfigError(
            "the file already exists", where=str(path), remedy="choose another name"
        ) from error


@app.command("card")
def join(
    home: Home,
    address: Annotated[
        str, typer.Option(help="Where others reach this keeper, like /ip4/203.0.113.7/tcp/4001.")
    ],
    out: Out = Path("card.json"),
) -> None:
    """Write this operator's card (its signed address), which `create` needs from each member."""
    multiaddr = address.strip().partition("/p2p/")[0]
    endpoint(multiaddr)
    operator = CeremonyHome(home)
    card = Card.make(network.load(operator.settings.network_file).id, operator.keys, multiaddr)
    _write(out, card.to_json())
    typer.echo(f"{out}: {to_checksum_address(card.address)} {peer_id_text(card.peer_id)}")


@app.command()
def create(
    cards: Annotated[
        list[Path], typer.Argument(help="Cards of all members; the first becomes member 0.")
    ],
    home: Home,
    epoch: Annotated[int, typer.Option(help="Epoch of the committee, at least 1.")] = 1,
    out: Out = Path("committee.json"),
    as_json: JsonFlag = False,
) -> None:
    """Write the committee file from the members' cards. Every operator then runs `accept`."""
    settings = config.load(home.resolve())
    spec = network.load(settings.network_file)
    member_cards = tuple(Card.load(path) for path in cards)
    plan = ceremony_plan(spec, epoch, member_cards, key_files.KeyFiles(settings.keys, epoch))
    _write(out, plan.to_json())
    _show(plan, as_json)


@app.command()
def accept(
    plan_file: Annotated[Path, typer.Argument(help="The committee file.")],
    home: Home,
    config_hash: ConfigHash = "",
    wait: Wait = 600.0,
    linger: Linger = 15.0,
    quick_keys: QuickKeys = False,
    as_json: JsonFlag = False,
) -> None:
    """Sign the config hash, take part in the key generation, and store the encrypted share."""
    operator, plan = _confirmed(home, plan_file, config_hash, quick_keys)
    share = run_async(operator.generate, plan, CeremonyTiming(join_s=wait, linger_s=linger))
    _print_key("The committee has a key", plan, operator.files(plan.epoch), share, as_json)


@app.command()
def reshare(
    plan_file: Annotated[Path, typer.Argument(help="The committee file of this epoch.")],
    home: Home,
    dealers: Annotated[
        str,
        typer.Option(
            help="Members that reshare, counted from 0, such as 0,1,3; at least a quorum."
        ),
    ],
    group_file: Annotated[
        Path | None,
        typer.Option(
            "--group", help="Another member's `group-<epoch>.bin`, if this one lost its share."
        ),
    ] = None,
    earlier_key: Annotated[
        bool, typer.Option(help="Reshare although this home has the key of a later epoch.")
    ] = False,
    config_hash: ConfigHash = "",
    wait: Wait = 600.0,
    linger: Linger = 15.0,
    quick_keys: QuickKeys = False,
    as_json: JsonFlag = False,
) -> None:
    """Create new shares of this epoch's key. Stop the keeper first, and restart all of them later.

    The group key stays the same on every chain. The old share files are renamed: delete them once
    all members have finished, or the old shares remain usable.

    This protects only against a share that has leaked without its home's other keys. Those keys
    also open the new shares, so after the theft of a home or a backup, replace that member.
    """
    operator, plan = _confirmed(home, plan_file, config_hash, quick_keys)
    if not earlier_key:
        operator.require_newest(plan)
    timing = CeremonyTiming(join_s=wait, linger_s=linger)
    share = run_async(operator.reshare, plan, timing, _parse_members(dealers), group_file)
    typer.echo(RESHARE_LIMIT, err=True)
    _print_key("The key was reshared", plan, operator.files(plan.epoch), share, as_json)


def _parse_members(text: str) -> tuple[int, ...]:
    try:
        return tuple(int(part) for part in text.split(","))
    except ValueError as error:
        raise ConfigError(
            f"{text!r} is not a list of member numbers",
            where="--dealers",
            remedy="count the members from 0, such as 0,1,3",
        ) from error


def _confirmed(
    home: Path, plan_file: Path, config_hash: str, quick_keys: bool
) -> tuple[CeremonyHome, CeremonyPlan]:
    """Open the home and the committee file, and have the operator confirm its hash."""
    cost = keyfile.TEST_KDF_COST if quick_keys else keyfile.PRODUCTION_KDF_COST
    operator = CeremonyHome(home, cost, console(err=True).print)
    plan = operator.read_plan(plan_file)
    _confirm_config_hash(plan, config_hash, plan_file)
    return operator, plan


def _print_key(
    title: str, plan: CeremonyPlan, files: key_files.KeyFiles, share: KeyShare, as_json: bool
) -> None:
    value = {
        "epoch": plan.epoch,
        "member": share.identifier - 1,
        "group_key": "0x" + share.group.x_only.hex(),
        "signers": f"{share.group.min_signers} of {share.group.max_signers}",
        "config": "0x" + plan.config.hex(),
        "share": str(files.share),
        "record": str(files.record),
    }
    print_value(title, value, as_json=as_json)


def _confirm_config_hash(plan: CeremonyPlan, config_hash: str, where: Path) -> None:
    """Have the operator confirm the config hash, by option or at a prompt."""
    if config_hash:
        if committee_files.digest_of(config_hash, "--config") != plan.config:
            raise ConfigError(
                f"the committee file has config 0x{plan.config.hex()}",
                where=str(where),
                remedy="compare the committee files of all operators; one of them differs",
            )
        return
    _show(plan, False)
    typer.confirm("Do all operators see this config hash?", abort=True)


@app.command()
def status(home: Home, as_json: JsonFlag = False) -> None:
    """Show the shares this home holds, and check each against its public record.

    `member` counts from 0, as `reshare --dealers` does. In the JSON output, `identifier` is the
    FROST identifier, which is `member` + 1, and `record` is `sound` if the public record is valid
    and restores this share.
    """
    rows = CeremonyHome(home).shares()
    if as_json:
        print_json(rows)
        return
    if not rows:
        typer.echo("no share yet: keeper network committee accept")
    for row in rows:
        del row["identifier"]
        if row["record"] == "sound":
            row["record"] = "valid: the public recovery record can restore this share"
        print_rows(f"Epoch {row['epoch']}", row.items())


@app.command()
def recover(
    record: Annotated[
        Path, typer.Argument(help="`recovery-<epoch>.bin` of any member of the ceremony.")
    ],
    home: Home,
) -> None:
    """Recover this member's lost or outdated share from the ceremony's public record."""
    operator = CeremonyHome(home, keyfile.PRODUCTION_KDF_COST, partial(typer.echo, err=True))
    typer.echo(operator.recover(record))


app.command()(resume)


def _show(plan: CeremonyPlan, as_json: bool) -> None:
    members = {
        str(i): f"{to_checksum_address(card.address)} {card.dial_address}"
        for i, card in enumerate(plan.cards)
    }
    value = {"config": "0x" + plan.config.hex(), "epoch": plan.epoch, **members}
    print_value("Committee", value, as_json=as_json)
