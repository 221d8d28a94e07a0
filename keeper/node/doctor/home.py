"""`keeper doctor`: check the settings, descriptor, keys, database, policies and ports."""

import errno
import socket
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from keeper.common.errors import FlowkeeperError, LocalError, StoreError
from keeper.common.formatting import count
from keeper.common.storage.store import Store
from keeper.node.doctor.finding import Finding, failure, ok, warning
from keeper.node.policy_runtime.versions import SourceWatch, VersionStore
from keeper.settings import config, keys, network
from keeper.settings.config import Config
from keeper.settings.early_fills import MISSING_LIMIT, SET_LIMIT, lacks_limit
from keeper.settings.home import check_addresses
from keeper.settings.keys import IDENTITY_KEY_FILE, OPERATOR_KEY_FILE, Keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from p2p.transport.multiaddrs import endpoint
from policies.api import Kind
from policies.sandbox.discovery import conflict_of, isolation, spec_of
from policies.sandbox.process import ChildProcess, PolicyFault, PolicySpec
from policies.sandbox.session import run_blocking
from policies.views import NOT_IN_NETWORK, NOT_ON_VENUES, unfilled

DIAL_TIMEOUT_S = 3.0


def _failed(check: str, error: FlowkeeperError) -> Finding:
    """Convert an error into a finding with its location and remedy."""
    if isinstance(error, LocalError):
        location = f" at {error.where}" if error.where else ""
        return failure(check, f"{error.what}{location}", error.remedy or "see docs")
    return failure(check, str(error), "see docs")


def settings_of(home: Path) -> tuple[Config | None, Finding]:
    """Read the configuration."""
    try:
        settings = config.load(home)
    except LocalError as error:
        return None, _failed("configuration", error)
    return settings, ok("configuration", settings.modes_text)


def descriptor(settings: Config) -> tuple[NetworkSpec | None, Finding]:
    """Read the descriptor and its parameters. A standalone keeper's lists only its chains."""
    if settings.standalone:
        chains = tuple(ChainSpec(chain, ()) for chain in settings.endpoints)
        finding = ok(
            "network", f"none: this is a standalone keeper on {count(len(chains), 'chain')}"
        )
        if not chains:
            return None, finding
        spec = NetworkSpec(bytes(32), genesis_time_ms=0, tick_ms=1, hub=chains[0].id, chains=chains)
        return spec, finding
    try:
        spec = network.load(settings.network_file)
        parameters = Parameters.decode(spec.parameters)
    except LocalError as error:
        return None, _failed("network", error)
    except ValueError as error:
        remedy = "copy network.json again from the network's deployer"
        return None, failure("network", str(error), remedy)
    missing = sorted(chain.id for chain in spec.chains if chain.id not in settings.endpoints)
    if missing:
        return spec, failure(
            "network",
            f"no endpoint for chain {missing[0]}",
            f'add [chains.{missing[0]}] with rpc = ["http://…"] to keeper.toml',
        )
    short = f"{spec.id.hex()[:8]}…, parameters {parameters.digest.hex()[:8]}…"
    return spec, ok("network", f"{count(len(spec.chains), 'chain')}, network {short}")


def check_private(
    check: str, path: Path, mask: int = 0o077, report: Callable[[str, str, str], Finding] = failure
) -> Finding:
    """Check that a path has none of the permission bits in `mask`; `report` sets the grade."""
    try:
        mode = path.stat().st_mode
    except OSError as error:
        return failure(
            check, f"{path}: {error.strerror}", "restore it from a backup, or `keeper init`"
        )
    if mode & mask:
        safe_mode = "700" if path.is_dir() else "600"
        return report(
            check, f"others can read {path} (mode {mode & 0o777:o})", f"chmod {safe_mode} {path}"
        )
    return ok(check, f"{path.name}: mode {mode & 0o777:o}")


def permissions(settings: Config) -> list[Finding]:
    """Check the permissions of the keys, the password and the settings, which may hold API keys."""
    findings = [check_private("key_folder", settings.keys, 0o022)]
    findings.append(check_private("settings_file", settings.home / "keeper.toml", 0o007, warning))
    own = (settings.keys / OPERATOR_KEY_FILE, settings.keys / IDENTITY_KEY_FILE)
    others = sorted(set(settings.keys.glob("*.key")) - set(own))
    findings += [check_private("key_files", path) for path in (*own, *others)]
    if settings.password_file is not None and settings.password_file.exists():
        findings.append(check_private("password", settings.password_file))
    return findings


def decrypt_keys(settings: Config) -> tuple[Keys | None, Finding]:
    """Decrypt the keys with the password, as the node will."""
    try:
        decrypted = keys.load_from_config(settings)
    except LocalError as error:
        return None, _failed("keys", error)
    return decrypted, ok("keys", f"operator 0x{decrypted.address.hex()}")


def database(settings: Config) -> Finding:
    """Check the database. A keeper that has voted and lost it could vote twice."""
    voted = sorted(settings.keys.glob("epoch-*.voted"))
    if not settings.store_file.exists():
        if voted:
            return failure(
                "database",
                f"{settings.store_file.name} is gone, but this keeper has voted ({voted[-1].name})",
                "restore it from a backup: without it this keeper could contradict its own votes",
            )
        return ok("database", "will be created at the first start")
    try:
        Store(settings.store_file, read_only=True).close()
    except StoreError as error:
        return _failed("database", error)
    return ok("database", f"{settings.store_file.stat().st_size / 2**20:.1f} MiB, undamaged")


async def _load(spec: PolicySpec, kind: str, standalone: bool) -> tuple[str, ...]:
    """Load a policy, and return what it wants to receive."""
    child = await ChildProcess.open(spec, quiet=True)
    await child.close()
    assert child.ready is not None
    if child.ready.kind not in (kind, Kind.OBSERVER):
        raise ValueError(f"it is a {child.ready.kind} policy")
    absent = NOT_ON_VENUES if standalone else NOT_IN_NETWORK
    if problem := unfilled(child.ready.kind, child.ready.needs, absent):
        raise ValueError(problem)
    return child.ready.wants


def policies(settings: Config) -> Finding:
    """Load each configured policy with its settings, and report the sandbox's isolation."""
    edited = []
    wants: list[str] = []
    conflicts: list[str] = []
    for kind, entry in settings.policy_modes.items():
        name = entry["policy"]
        try:
            spec, section = spec_of(name, home=settings.home), settings.settings_of(kind)
            conflicts += filter(None, [conflict_of(spec.config, section, f"[policy.{kind}]")])
            spec = replace(spec, config={**spec.config, **section})
            versions = VersionStore(settings.home)
            deployment = versions.deployment(kind)
            version = (deployment.versions | deployment.checked).get(spec.target)
            if version is not None and entry["mode"] in ("dry", "live"):
                spec = versions.spec_of(version, spec) if versions.is_intact(version) else spec
                edited += [kind] if SourceWatch(version).differs() else []
            if kind in settings.policies or spec.config:
                wants += run_blocking(partial(_load, spec, kind, settings.standalone))
        except LookupError as error:
            remedy = "see `keeper policy list`, or correct [policies] in keeper.toml"
            return failure("policies", f"{kind}: {error}", remedy)
        except (PolicyFault, OSError, ValueError) as error:
            remedy = f"correct the code or [policy.{kind}]; see `keeper policy schema {name}`"
            if kind in edited:
                remedy = "the keeper runs an earlier copy of its file; run `keeper policy swap`"
            return failure("policies", f"{kind}: {name} does not load: {error}", remedy)
    if conflicts:
        remedy = "the value in the section applies; remove one from keeper.toml"
        return warning("policies", "; ".join(conflicts), remedy)
    if edited:
        text = f"{', '.join(edited)}: the file differs from the code that the keeper runs"
        return warning("policies", text, "`keeper policy swap` checks the new code and runs it")
    if lacks_limit(wants, settings.filling.early_exposure_usd):
        return warning("policies", MISSING_LIMIT, SET_LIMIT)
    if not settings.policies:
        return ok("policies", "none")
    names = ", ".join(f"{kind} = {name}" for kind, name in settings.policies.items())
    try:
        sandbox = isolation()
    except PolicyFault as fault:
        return failure(
            "policies", f"{names}; {fault.detail}", "no policy can run; report this error"
        )
    if sandbox.complete:
        return ok("policies", f"{names}; isolation: {sandbox}")
    remedy = "run only policies that you trust, or use Linux with Landlock and libseccomp"
    return warning("policies", f"{names}; isolation: {sandbox}", remedy)


def _bind_error(host: str, port: int) -> OSError | None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            return error
    return None


def port(check: str, host: str, number: int, running: bool) -> Finding:
    """Check that the node can listen on a port."""
    error = _bind_error(host, number)
    if error is None:
        return ok(check, f"{host}:{number} is free")
    if running and error.errno == errno.EADDRINUSE:
        return ok(check, f"{host}:{number} is in use by the running node")
    return failure(
        check,
        f"cannot listen on {host}:{number}: {error.strerror}",
        "stop the program that uses the port, or choose another port in keeper.toml",
    )


def ports(settings: Config, running: bool) -> list[Finding]:
    """Check the p2p addresses, and the p2p and HTTP ports."""
    served = port("http_port", settings.http.host, settings.http.port, running)
    if settings.standalone:
        return [served]
    try:
        check_addresses(settings.p2p, str(settings.home / "keeper.toml"))
        host, number = endpoint(settings.p2p.listen)
    except LocalError as error:
        return [_failed("p2p_port", error), served]
    findings = [port("p2p_port", host, number, running), served]
    if host in ("0.0.0.0", "::") and not settings.p2p.announce:  # noqa: S104 - compared, not bound
        findings.append(
            warning(
                "p2p_port",
                f"this node announces the unspecified address {host}",
                "set p2p.announce to its public address or DNS name",
            )
        )
    return findings


def _dial(host: str, number: int) -> None:
    socket.create_connection((host, number), timeout=DIAL_TIMEOUT_S).close()


def bootstrap(
    settings: Config, dial: Callable[[str, int], None] = _dial, *, linked: bool = False
) -> Finding:
    """Check that at least one bootstrap peer is reachable; `linked` if the node has a peer."""
    if not settings.p2p.bootstrap and linked:
        return ok("bootstrap", "none is needed, because other keepers connect to this one")
    if not settings.p2p.bootstrap:
        return warning(
            "bootstrap",
            "no bootstrap peer is configured",
            "set p2p.bootstrap to a known keeper's address, unless this is the network's first",
        )
    errors = []
    for address in settings.p2p.bootstrap:
        try:
            dial(*endpoint(address))
        except LocalError as error:
            errors.append(f"{address}: {error.what}")
        except OSError as error:
            errors.append(f"{address}: {error}")
        else:
            return ok("bootstrap", f"{address} answers")
    return warning(
        "bootstrap", "; ".join(errors), "ask another operator for an address that answers"
    )
