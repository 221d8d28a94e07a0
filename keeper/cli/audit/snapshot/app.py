"""`keeper audit snapshot`: inspect certified views, create and verify proofs, and relay decisions.

A view is certified when the committee has agreed on it. The archive is a keeper's store of such
views. A `SealedFact` is a leaf with its Merkle proof and seal.
"""

from contextlib import closing
from itertools import starmap
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.audit.snapshot import bring
from keeper.cli.common.hub_key import NoActiveKeyError, key_on_hub
from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_rows
from keeper.common.amounts import truncated_dollars
from keeper.common.errors import ConfigError
from keeper.common.storage.files import parse_json, read_text
from keeper.common.storage.store import Store
from keeper.common.units import PPM
from keeper.flows.certified_state import account_id
from keeper.margin.audit.proof import SealedFact, fault, loads
from keeper.settings import config, network
from keeper.snapshot.archive import Archive
from keeper.snapshot.queries.summary import summary
from keeper.snapshot.seals import is_sealed

app = typer.Typer(no_args_is_help=True, help="Certified margin snapshots.")
app.command("relay")(bring.bring)
_DOLLAR_LABELS = {"equity": "equity", "imr": "initial margin", "mmr": "maintenance margin"}
_LABELS = _DOLLAR_LABELS | {
    "cut": "agreed blocks",
    "state_root": "root of all accounts",
    "watch_root": "root of watched margins",
    "price_root": "root of prices",
}


@app.command()
def show(
    view: Annotated[
        int | None, typer.Argument(help="The view; by default the latest sealed one.")
    ] = None,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show one certified view: its blocks, totals, roots and decisions."""
    settings = config.load(home.resolve())
    if not settings.store_file.exists():
        raise ConfigError(
            "this home has no archive yet", where=str(settings.store_file), remedy="keeper run"
        )
    with closing(Store(settings.store_file, read_only=True)) as store:
        archive = Archive(store)
        archived = archive.newest_sealed() if view is None else archive.get(view)
    if archived is None:
        raise ConfigError(
            "there is no such view here", where=str(settings.store_file), remedy="try another view"
        )
    value = summary(archived)
    if as_json:
        print_json(value)
        return
    cut = ", ".join(
        f"block {ref['number']} of chain {chain}" for chain, ref in value["cut"].items()
    )
    kinds = [decision["kind"] for decision in value["decisions"]]
    counted = ", ".join(f"{kinds.count(kind)} {kind}" for kind in sorted(set(kinds))) or "none"
    texts = {name: truncated_dollars(value[name]) for name in value if name.endswith("_uusd")}
    texts |= {"sealed": "yes" if value["sealed"] else "no", "cut": cut, "decisions": counted}
    rows = (value | texts).items()
    print_rows("Snapshot", [(_LABELS.get(name.removesuffix("_uusd"), name), v) for name, v in rows])


def _with_unit(name: str, value: Any) -> tuple[str, object]:
    """Return the label and the exact text of a field of a proof."""
    if label := _DOLLAR_LABELS.get(name.removesuffix("_uusd")):
        return label, f"{_millionths(value)} USD"
    return ("health", _millionths(value)) if name == "healthPpm" else (name, value)


def _millionths(value: int) -> str:
    whole, fraction = divmod(abs(value), PPM)
    return f"{'-' if value < 0 else ''}{whole:,}.{fraction:06}"


@app.command()
def prove(
    account: Annotated[
        str, typer.Argument(help="Account id, or the address of its owner for index 0.")
    ],
    home: Home = Path(),
    out: Annotated[
        Path | None, typer.Option(help="Directory for the proof files; created if missing.")
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Write proofs of an account's state in the latest sealed snapshot. The keeper must be running.

    ACCOUNT.state.proof.json proves the hash of its balances and positions. An account near
    liquidation is watched, and ACCOUNT.watch.proof.json then proves its equity, margin and health.
    """
    settings = config.load(home.resolve())
    name = account_id(network.load(settings.network_file), account, 0).hex()
    texts = ask_keeper(settings, f"/proof?id={name}")
    if not texts:
        raise ConfigError(
            f"the newest sealed snapshot has no account {account}",
            where=f"http://{settings.http.host}:{settings.http.port}",
            remedy="check the id, and whether the keeper is a member: `keeper status`",
        )
    folder = out or Path()
    folder.mkdir(parents=True, exist_ok=True)
    written = []
    for text in texts:
        fact = loads(text)
        path = folder / f"{name[:12]}.{fact.tree}.proof.json"
        path.write_text(text)
        written.append(str(path))
    if as_json:
        print_json({"written": written})
    else:
        print_rows("Proofs", [(file.split(".")[-3], file) for file in written])


def _read_proofs(file: Path) -> list[SealedFact]:
    """Read a proof file, or a saved response of `/proof`, which lists the texts of such files."""
    try:
        text = read_text(file)
        texts = parse_json(text) if text.lstrip().startswith("[") else [text]
        if not texts:
            raise ValueError("the list is empty: the keeper had no sealed proof for the query")
        return [loads(item) for item in texts]
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the proof: {error}",
            where=str(file),
            remedy="give a complete, unedited file that `keeper audit snapshot prove` wrote",
        ) from error


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="A proof file, or a saved response of /proof.")],
    group_key: Annotated[
        str | None,
        typer.Option(help="The committee's public key that you trust, 0x and 64 hex digits."),
    ] = None,
    descriptor: Annotated[
        Path | None,
        typer.Option("--network", help="Without --group-key: the network.json that you trust."),
    ] = None,
    rpc: Annotated[list[str] | None, typer.Option(help="CHAIN=URL of the hub chain.")] = None,
    as_json: JsonFlag = False,
) -> None:
    """Check a proof against a group key that you trust; status 1 if wrong.

    With --group-key it works offline. Otherwise it reads the key from the hub of --network. If the
    file has several proofs, all must be valid, and the first is shown.
    """
    try:
        trusted_key = None if group_key is None else int(group_key, 16)
    except ValueError as error:
        raise ConfigError("the key is not hexadecimal", where="--group-key") from error

    def check(proof: SealedFact) -> tuple[str, str] | None:
        """Return the fault of an invalid proof, and details for the text output."""
        try:
            key = (
                key_on_hub(descriptor, rpc, proof.network, proof.epoch)
                if trusted_key is None
                else trusted_key
            )
        except NoActiveKeyError as error:
            return str(error), ""
        if found := fault(proof, is_sealed):
            return found, ""
        if proof.group_key == key:
            return None
        return (
            "it is sealed by another key than the one you trust",
            f": the seal of epoch {proof.epoch} has the key 0x{proof.group_key:064x}, and you trust"
            f" 0x{key:064x}; `keeper network committee status` shows the keys by epoch",
        )

    facts = _read_proofs(file)
    fact = facts[0]
    failure, details = next(filter(None, map(check, facts)), (None, ""))
    names = [] if failure is not None else [name for _, name in fact.fact.fields()]
    values = dict(zip(names, fact.fact.values, strict=False))
    if as_json:
        print_json({"valid": failure is None, "fault": failure, "view": fact.view, "fact": values})
    elif failure is None:
        print_rows(f"proven in view {fact.view}", starmap(_with_unit, values.items()))
    else:
        console(err=True).print(f"[red]not proven[/]: {failure}{details}")
    if failure is not None:
        raise typer.Exit(1)
