"""The environment of a newcomer, who has nothing of this project installed or cached."""

import os
import shutil
from pathlib import Path

INSTALLER_SETTINGS = (".npmrc", ".config/pip/pip.conf", ".pip/pip.conf", ".config/uv/uv.toml")


def fresh_environment(home: Path) -> dict[str, str]:
    """Return an environment with an empty home and without this project's virtual environment."""
    for name in INSTALLER_SETTINGS:
        if (Path.home() / name).is_file():
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(Path.home() / name, home / name)
    dropped = ("PYTHONPATH", "VIRTUAL_ENV", "XDG_CACHE_HOME", "PIP_CACHE_DIR", "npm_config_cache")
    inherited = {name: value for name, value in os.environ.items() if name not in dropped}
    path = [part for part in inherited["PATH"].split(os.pathsep) if ".venv" not in Path(part).parts]
    return inherited | {"HOME": str(home), "PATH": os.pathsep.join(path)}
