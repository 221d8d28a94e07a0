"""Download the archive of an npm package over HTTP, so that a devnet needs neither npm nor Node.js.

The registry, its certificates and a proxy come from npm's own settings. This module reads no
credentials: if a registry refuses the download and npm is installed, npm fetches the archive.
The caller checks the content against its pinned hash.
"""

import os
import re
import shutil
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import httpx

from keeper.common.errors import UnreachableError
from keeper.web.tls import accepting_private_authorities

DEFAULT_REGISTRY = "https://registry.npmjs.org"
"""npm's own default."""
SILENCE_S, NPM_S = 30, 120
ATTEMPTS = 3
"""A download that loses its connection is repeated, as npm does."""
MAX_BYTES = 256 << 20
"""Several times the size of the largest pinned archive."""
_ENVIRONMENT_PREFIX = "npm_config_"


def fetch_archive(name: str, folder: Path) -> Path:
    """Download the archive of `package@version` into an empty folder, and return its path.

    Raises:
        UnreachableError: it cannot be fetched.
    """
    archive, problem = folder / "download", ""
    for _ in range(ATTEMPTS):
        try:
            _download(name, archive)
        except httpx.HTTPStatusError as error:
            problem = f"the registry answered with status {error.response.status_code}"
            if not error.response.is_server_error:
                break
        except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:
            problem = str(error) or type(error).__name__
            if not isinstance(error, httpx.TransportError):
                break
        else:
            return archive
    if npm := shutil.which("npm"):
        with suppress(OSError, subprocess.SubprocessError, ValueError):
            command = [npm, "pack", "--silent", name]
            subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=NPM_S)  # noqa: S603 a pinned name
            (archive,) = folder.glob("*.tgz")
            return archive
    raise UnreachableError(
        f"{name} cannot be fetched: {problem}",
        where="npm's registry",
        remedy="check the connection and `registry` in ~/.npmrc; a registry with a login needs npm",
    )


def _download(name: str, target: Path) -> None:
    settings = _settings()
    package, _, version = name.rpartition("@")
    scope, _, base = package.rpartition("/")
    registry = settings.get(f"{scope}:registry") or settings.get("registry") or DEFAULT_REGISTRY
    url = f"{registry.rstrip('/')}/{package}/-/{base}-{version}.tgz"
    cafile = settings.get("cafile")
    trusted = accepting_private_authorities(httpx.create_ssl_context())
    trusted.load_default_certs(ssl.Purpose.SERVER_AUTH)
    if cafile := cafile or os.environ.get("NODE_EXTRA_CA_CERTS"):
        trusted.load_verify_locations(os.path.expanduser(cafile))
    proxy = settings.get("https-proxy") or settings.get("proxy")
    with (
        httpx.stream(
            "GET", url, verify=trusted, proxy=proxy, timeout=SILENCE_S, follow_redirects=True
        ) as response,
        target.open("wb") as file,
    ):
        for chunk in response.raise_for_status().iter_bytes():
            if file.tell() + len(chunk) > MAX_BYTES:
                raise ValueError(f"it is larger than {MAX_BYTES >> 20} MiB")
            file.write(chunk)


def _settings() -> dict[str, str]:
    """Return npm's settings. The environment overrides the user's file, and that the system's."""
    given = {
        name.lower().removeprefix(_ENVIRONMENT_PREFIX).replace("_", "-"): value
        for name, value in os.environ.items()
        if name.lower().startswith(_ENVIRONMENT_PREFIX) and value
    }
    system = ["/etc/npmrc", "/usr/etc/npmrc", "/usr/local/etc/npmrc"]
    if node := shutil.which("node"):
        system.append(str(Path(node).resolve().parent.parent / "etc/npmrc"))
    if "globalconfig" in given:
        system = [given["globalconfig"]]
    settings = {}
    for file in (*system, os.path.expanduser(given.get("userconfig", "~/.npmrc"))):
        with suppress(OSError):
            text = Path(file).read_text(encoding="utf-8-sig", errors="replace")
            for key, value in re.findall(r"(?m)^[ \t]*([@\w][^=\s]*)[ \t]*=([^;#\n]*)", text):
                settings[key] = os.path.expandvars(value.strip().strip("\"'"))
    return {k: v for k, v in (settings | given).items() if v not in ("null", "false")}
