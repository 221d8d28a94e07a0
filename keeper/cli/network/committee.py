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

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.loop import run_async
from keeper.cli.common.options import duration_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_rows, print_value
from keeper.cli.network.resume import resume
from keeper.common.errors import ConfigError, LocalError
from keeper.common.storage.files import read_file, replace_file
from keeper.contracts.records.committee import CONFIG_LABEL, FIRST_EPOCH, config_labels
from keeper.network.epoch import committee_files
from keeper.network.epoch.ceremony import GeneratedKey, key_of, supersedes
from keeper.network.epoch.committee_files import Card, CeremonyPlan
from keeper.node.earlier_home import mark_imported
from keeper.settings import config, keys, network
from p2p.frost import keyfile
from p2p.frost.ceremony import Ceremony, CeremonyTiming, Completed, Failed
from p2p.frost.ceremony_service import run_ceremony
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.secret import Secret
from p2p.frost.transcript import CeremonyTerms, Recovery
from p2p.identity import peer_id_text
from p2p.transport.host import Libp2pNetwork
from p2p.transport.multiaddrs import endpoint, is_loopback, wildcard_for

MAX_RECOVERY_BYTES = 64 << 20
"""Size limit of a ceremony's recovery record."""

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


def _open_home(home: Path) -> tuple[config.Config, keys.Keys]:
    settings = config.load(home.resolve())
    return settings, keys.load(settings.keys, settings.password())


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
    settings, own_keys = _open_home(home)
    card = Card.make(network.load(settings.network_file).id, own_keys, multiaddr)
    _write(out, card.to_json())
    typer.echo(f"{out}: {to_checksum_address(card.address)} {peer_id_text(card.peer_id)}")


def _plan_of(
    spec: network.NetworkSpec, epoch: int, cards: tuple[Card, ...], files: committee_files.KeyFiles
) -> CeremonyPlan:
    """Return an epoch's plan. If this home has that epoch's key, the plan keeps the key's label."""

    def labelled(label: int) -> CeremonyPlan:
        return CeremonyPlan(spec.id, epoch, spec.with_rule_set(label).digest(), cards)

    # A network from before that label keeps its own, as its earlier releases did by default.
    new = labelled(spec.rule_set if epoch == FIRST_EPOCH else min(spec.rule_set, CONFIG_LABEL))
    record = files.read_record()
    if record is None:
        return new
    plans = map(labelled, config_labels(spec))
    return next((plan for plan in plans if plan.config == record.terms.config), new)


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
    plan = _plan_of(spec, epoch, member_cards, committee_files.KeyFiles(settings.keys, epoch))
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
    settings, own_keys, plan = _load_confirmed_plan(home, plan_file, config_hash)
    files = committee_files.KeyFiles(settings.keys, plan.epoch)
    files.require_absent()
    outcome = _run(plan, own_keys, settings, CeremonyTiming(join_s=wait, linger_s=linger))
    kdf_cost = keyfile.TEST_KDF_COST if quick_keys else keyfile.PRODUCTION_KDF_COST
    files.save(outcome.share, outcome.recovery, settings.password().encode(), kdf_cost)
    others = [card.dial_address for card in plan.cards if card.peer_id != own_keys.peer_id]
    files.addresses.touch(mode=0o600)
    replace_file(files.addresses, "\n".join((*others, "")).encode())
    _print_key("The committee has a key", plan, files, outcome.share, as_json)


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
    settings, own_keys, plan = _load_confirmed_plan(home, plan_file, config_hash)
    files = committee_files.KeyFiles(settings.keys, plan.epoch)
    newest = max((one.epoch for one in committee_files.KeyFiles.all(settings.keys)), default=0)
    if plan.epoch < newest and not earlier_key:
        raise ConfigError(
            f"the file is of epoch {plan.epoch}, but this home has a key of epoch {newest}",
            remedy=f"run `keeper network committee create --epoch {newest}`; if that key is not in"
            " use yet, run `keeper network committee reshare --earlier-key`",
        )
    _require_same_committee(plan, files)
    password = settings.password().encode()
    share = keyfile.load_key_share(files.share, password) if files.share.exists() else None
    old = share.group if share is not None else _read_group_key(group_file)
    terms = plan.terms(old, _parse_members(dealers))
    if share is None and plan.seat_of(own_keys) in terms.dealers:
        raise ConfigError("this home has no key share to reshare", where="--dealers")
    timing = CeremonyTiming(join_s=wait, linger_s=linger)
    outcome = _run(plan, own_keys, settings, timing, terms, share)
    kdf_cost = keyfile.TEST_KDF_COST if quick_keys else keyfile.PRODUCTION_KDF_COST
    for path in files.replace(outcome.share, outcome.recovery, password, kdf_cost):
        console(err=True).print(f"retired: {path}")
    typer.echo(RESHARE_LIMIT, err=True)
    _print_key("The key was reshared", plan, files, outcome.share, as_json)


def _require_same_committee(plan: CeremonyPlan, files: committee_files.KeyFiles) -> None:
    """Refuse a resharing whose shares no keeper of the key's committee could use."""
    record = files.read_record()  # without one, the dealers refuse
    if record is None or (terms := record.terms).config == plan.config:
        return
    peers = ", ".join(map(peer_id_text, terms.hosts))
    raise ConfigError(
        f"the committee file is not that of the key of epoch {plan.epoch}",
        remedy=f"run `keeper network committee create --epoch {plan.epoch}` in this home,"
        f" with the cards of all these peers, in this order: {peers}",
    )


def _read_group_key(path: Path | None) -> GroupKey:
    if path is None:
        raise ConfigError(
            "this home has no key share of this epoch",
            remedy="give another member's group-<epoch>.bin with --group",
        )
    try:
        return GroupKey.decode(read_file(path))
    except (OSError, ValueError) as error:
        raise ConfigError(f"not a group key: {error}", where=str(path)) from error


def _parse_members(text: str) -> tuple[int, ...]:
    try:
        return tuple(int(part) for part in text.split(","))
    except ValueError as error:
        raise ConfigError(
            f"{text!r} is not a list of member numbers",
            where="--dealers",
            remedy="count the members from 0, such as 0,1,3",
        ) from error


def _load_confirmed_plan(
    home: Path, plan_file: Path, config_hash: str
) -> tuple[config.Config, keys.Keys, CeremonyPlan]:
    """Open the home and the committee file, and have the operator confirm its hash."""
    settings, own_keys = _open_home(home)
    plan = CeremonyPlan.load(plan_file)
    spec = network.load(settings.network_file)
    known = {spec.with_rule_set(label).digest() for label in config_labels(spec)}
    if plan.network != spec.id or plan.parameters not in known:
        raise ConfigError(
            "the committee file is for another network or other parameters",
            where=str(plan_file),
            remedy=f"compare it with {settings.network_file}",
        )
    _confirm_config_hash(plan, config_hash, plan_file)
    return settings, own_keys, plan


def _run(
    plan: CeremonyPlan,
    own_keys: keys.Keys,
    settings: config.Config,
    timing: CeremonyTiming,
    terms: CeremonyTerms | None = None,
    share: KeyShare | None = None,
) -> Completed:
    """Run a ceremony to completion. Resharing passes its own `terms` and the old `share`.

    Raises:
        LocalError: the ceremony failed; the message names the members at fault.
    """
    listen, announced = settings.p2p.listen, plan.cards[plan.seat_of(own_keys)].listen
    if is_loopback(listen) and not is_loopback(announced):
        # Peers dial the card's public address, so listen on all interfaces, at the same port.
        listen = wildcard_for(announced, endpoint(listen)[1])
    ceremony = Ceremony(
        terms or plan.terms(),
        Secret(own_keys.identity),
        random_bytes=os.urandom,
        timing=timing,
        share=share,
        # The sequence number of the first message lets peers ignore one from before a restart.
        hello_number=time.time_ns(),
    )
    outcome = run_async(
        _run_over_p2p, ceremony, plan, plan.seat_of(own_keys), own_keys.identity, listen
    )
    if isinstance(outcome, Failed):
        remedy = "no key was generated: repeat when these members are back, or without them"
        if terms is not None:
            remedy = "the shares are unchanged: repeat when these members are back"
        raise LocalError(
            "; ".join(f"{plan.name_of(member)} {fault}" for member, fault in outcome.faults),
            where=f"ceremony of epoch {plan.epoch}",
            remedy=remedy,
        )
    return outcome


def _print_key(
    title: str, plan: CeremonyPlan, files: committee_files.KeyFiles, share: KeyShare, as_json: bool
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


async def _run_over_p2p(
    ceremony: Ceremony, plan: CeremonyPlan, seat: int, seed: bytes, listen: str
) -> Completed | Failed:
    others = tuple(card.dial_address for i, card in enumerate(plan.cards) if i != seat)
    host = Libp2pNetwork(seed, listen, others)
    host.set_roles(committee=frozenset(ceremony.terms.hosts), bonded=frozenset())
    err = console(err=True)

    def on_wait(peers: object) -> None:
        names = ", ".join(plan.name_of(member) for member in ceremony.missing)
        err.print(f"{ceremony.step.name.lower()}: waiting for {names or 'nobody'}")

    async with trio.open_nursery() as nursery:
        await nursery.start(host.run)
        outcome = await run_ceremony(ceremony, host, on_wait)
        nursery.cancel_scope.cancel()
    return outcome


@app.command()
def status(home: Home, as_json: JsonFlag = False) -> None:
    """Show the shares this home holds, and check each against its public record.

    `member` counts from 0, as `reshare --dealers` does. In the JSON output, `identifier` is the
    FROST identifier, which is `member` + 1, and `record` is `sound` if the public record is valid
    and restores this share.
    """
    settings, own_keys = _open_home(home)
    rows = []
    for files in committee_files.KeyFiles.all(settings.keys):
        share = keyfile.load_key_share(files.share, settings.password().encode())
        rows.append(_row(files, share, own_keys))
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


def _row(
    files: committee_files.KeyFiles, share: KeyShare, own_keys: keys.Keys
) -> dict[str, object]:
    group: GroupKey = share.group
    record_status = (
        f"absent: keeper network committee recover, with {files.record.name} of another member"
    )
    if files.record.exists():
        try:
            recovered = Recovery.decode(read_file(files.record, MAX_RECOVERY_BYTES)).recover_share(
                Secret(own_keys.identity)
            )
            record_status = (
                "sound" if recovered.signing_share == share.signing_share else "of another key"
            )
        except ValueError as error:
            record_status = f"damaged: {error}"
    return {
        "epoch": files.epoch,
        "member": share.identifier - 1,
        "identifier": share.identifier,
        "signers": f"{group.min_signers} of {group.max_signers}",
        "group_key": "0x" + group.x_only.hex(),
        "share": str(files.share),
        "record": record_status,
    }


@app.command()
def recover(
    record: Annotated[
        Path, typer.Argument(help="`recovery-<epoch>.bin` of any member of the ceremony.")
    ],
    home: Home,
) -> None:
    """Recover this member's lost or outdated share from the ceremony's public record."""
    settings, own_keys = _open_home(home)
    try:
        recovery = Recovery.decode(read_file(record, MAX_RECOVERY_BYTES))
        share = recovery.recover_share(Secret(own_keys.identity))
    except ValueError as error:
        raise ConfigError(
            f"cannot recover a share from it: {error}",
            where=str(record),
            remedy="run this in the home of a member that took part in that ceremony; the other"
            " keepers then fetch the record from it",
        ) from error
    files = committee_files.KeyFiles(settings.keys, recovery.terms.epoch)
    if not any(committee_files.KeyFiles.all(settings.keys)):
        mark_imported(settings.keys)
    password = settings.password().encode()
    if _is_superseded(files, (share, recovery), own_keys):
        files.replace(share, recovery, password, keyfile.PRODUCTION_KDF_COST)
        typer.echo("The earlier share is retired. Restart the keeper if it runs.", err=True)
    elif files.share.exists() and _has_other_key(files, share):
        files.add_copy(recovery)
        typer.echo(f"The record is stored. The keeper uses it if epoch {files.epoch} gets its key.")
        return
    else:
        files.restore(share, recovery, password)
    member, key = share.identifier - 1, share.group.x_only.hex()
    typer.echo(f"{files.share}: the share of member {member} in the key 0x{key}")


def _is_superseded(
    files: committee_files.KeyFiles, given: GeneratedKey, own_keys: keys.Keys
) -> bool:
    """Return whether a home's share is of a given share's key, and of an earlier ceremony."""
    if (record := files.read_record()) is None:
        return False
    with suppress(ValueError):
        share = record.recover_share(Secret(own_keys.identity))
        return key_of(share) == key_of(given[0]) and supersedes(given, share, record)
    return False


def _has_other_key(files: committee_files.KeyFiles, share: KeyShare) -> bool:
    with suppress(ValueError):
        record = files.read_record()
        return record is not None and record.public_key() != share.group.verifying_key
    return False


app.command()(resume)


def _show(plan: CeremonyPlan, as_json: bool) -> None:
    members = {
        str(i): f"{to_checksum_address(card.address)} {card.dial_address}"
        for i, card in enumerate(plan.cards)
    }
    value = {"config": "0x" + plan.config.hex(), "epoch": plan.epoch, **members}
    print_value("Committee", value, as_json=as_json)
