"""Check the format, the lint rules and the types of the pages' JavaScript.

    python scripts/tools/check_js.py [--format]

Biome and TypeScript are native programs, so this needs neither Node.js nor npm. They are fetched
once from npm's registry into ~/.cache/flowkeeper. Their settings are in keeper/web, where editors
find them too.
"""

import argparse
import platform
import subprocess
import sys
from pathlib import Path

from keeper.cli.devnet.lifetime import CACHE
from keeper.common.errors import ConfigError, UnreachableError
from keeper.devnet.protocols.packages import package

WEB = Path(__file__).resolve().parents[2] / "keeper" / "web"
PINNED = {
    "@biomejs/cli-linux-x64@2.6.12": (
        "d47b4ed592bfe7d95fb3d45c92d22b773f44bddc6ff842ec7eefeb086cd10818"
    ),
    "@biomejs/cli-linux-arm64@2.6.12": (
        "e2808fe61781b5844d3ff94ba20525cea51d72733530c541713df09d1b61b38e"
    ),
    "@biomejs/cli-darwin-x64@2.6.12": (
        "988ad1e9933fdda5094274349a86743640b3893f205aee4732242727fe661f89"
    ),
    "@biomejs/cli-darwin-arm64@2.6.12": (
        "0dc29a19d487997a8f7e89a16e68068713a15d4b0912b42024ae491cae13617e"
    ),
    "@typescript/typescript-linux-x64@7.1.2": (
        "aebf2043dea481bfe914e5c5243c3cd988ab3b390a412340de0f96583938e866"
    ),
    "@typescript/typescript-linux-arm64@7.1.2": (
        "4a04ab4ee5df406b2de7fa09e8c32bdb6992d759cb7d646e176e19bbd8f2d7ea"
    ),
    "@typescript/typescript-darwin-x64@7.1.2": (
        "d1765962e9176fda231636bcf6e7b42ac0db538dcf52f01c93786a6cd27a1c60"
    ),
    "@typescript/typescript-darwin-arm64@7.1.2": (
        "2b7fe05be9042551561fe37c9e5e9056d2dd44682593e236246a99c45698e673"
    ),
}
"""name@version → sha256 of its archive."""
PROCESSORS = {"x86_64": "x64", "aarch64": "arm64"}
"""npm's names, where they differ from Python's."""


def installed(family: str) -> Path:
    """Return the folder of a tool's pinned build for this computer.

    Raises:
        ConfigError: no build is pinned, or the download differs from it.
        UnreachableError: it cannot be fetched.
    """
    processor = PROCESSORS.get(platform.machine(), platform.machine())
    build = f"{family}-{sys.platform}-{processor}"
    for name in PINNED:
        if name.startswith(f"{build}@"):
            return package(name, CACHE / "npm", PINNED)
    raise ConfigError(f"{build} is not pinned", where=__file__, remedy="add it to PINNED")


def failed_checks(folder: Path, *, rewrites: bool = False) -> list[str]:
    """Run all checks on a folder, and return the names of those that fail."""
    biome = str(installed("@biomejs/cli") / "biome")
    tsc = str(installed("@typescript/typescript") / "lib" / "tsc")
    commands = {
        "format": [biome, "format", "--write"] if rewrites else [biome, "format"],
        "lint": [biome, "lint", "--error-on-warnings"],
        "types": [tsc, "--project", "."],
    }
    return [
        name
        for name, command in commands.items()
        if subprocess.run(command, cwd=folder, check=False).returncode
    ]


def main() -> None:
    """Exit with the cause if a check fails or cannot run."""
    parser = argparse.ArgumentParser(description="Check the pages' JavaScript.")
    parser.add_argument("--format", action="store_true", help="format the files first")
    try:
        failed = failed_checks(WEB, rewrites=parser.parse_args().format)
    except (ConfigError, UnreachableError, OSError) as error:
        raise SystemExit(f"error: the JavaScript cannot be checked: {error}") from error
    if "format" in failed:
        print("to format the files, run: .venv/bin/python scripts/tools/check_js.py --format")
    if failed:
        raise SystemExit(f"error: the JavaScript fails these checks: {', '.join(failed)}")


if __name__ == "__main__":
    main()
