"""The stored home of release 0.1.0."""

import lzma
import shutil
from pathlib import Path

from keeper.devnet.chains import free_port
from tests.support.shared_data import FORMAT_1


def unpacked(folder: Path) -> Path:
    """Return a copy of the stored home, its ports filled in but for those of the chains."""
    data = FORMAT_1
    home = folder / "home"
    shutil.copytree(data / "home1", home)
    shutil.copy(data / "password", folder / "password")
    for path in home.rglob("*.xz"):
        path.with_suffix("").write_bytes(lzma.decompress(path.read_bytes()))
        path.unlink()
    for path in [folder / "password", *(home / "keys").iterdir()]:
        path.chmod(0o600)
    text = (home / "keeper.toml").read_text()
    text = text.replace("@HTTP@", str(free_port())).replace("@P2P@", str(free_port()))
    (home / "keeper.toml").write_text(text)
    return home
