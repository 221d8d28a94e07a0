"""A build backend that makes coincurve's published wheel installable on Python 3.14 and later.

libp2p requires coincurve 21.0.0, whose newest wheel is for Python 3.13, and whose source does not
build with cffi 2. Its extension module uses only Python's stable ABI, so that module is renamed and
stays unchanged. The wheel's own copy of cffi needs Python 3.13, so the installed cffi replaces it.
The download is checked against the hashes in published.lock.
"""

import base64
import hashlib
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZIP_DEFLATED, ZipFile

LOCK = Path(__file__).with_name("published.lock")
PUBLISHED_TAG, STABLE_TAG = "cp313-cp313", "cp313-abi3"
BACKEND = b"from _cffi_backend import *\nfrom _cffi_backend import _init_cffi_1_0_external_module\n"


def download(folder: Path) -> Path:
    """Return the published wheel for this platform."""
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet", "download"]
    options = ["--no-deps", "--only-binary=:all:", "--python-version=3.13", "--require-hashes"]
    if index := os.environ.get("UV_DEFAULT_INDEX"):  # pip does not read uv's settings
        options.append(f"--index-url={index}")
    subprocess.run([*pip, *options, "-r", LOCK, "--dest", folder], check=True)
    (wheel,) = folder.glob("*.whl")
    return wheel


def stable_files(wheel: Path) -> dict[str, bytes]:
    """Return the content of each file of the new wheel, except its list of files."""
    files = {}
    with ZipFile(wheel) as published:
        for name in published.namelist():
            content = published.read(name)
            if name.startswith("coincurve/_cffi_backend."):
                files["coincurve/_cffi_backend.py"] = BACKEND
            elif name.startswith("coincurve/_libsecp256k1."):
                files["coincurve/_libsecp256k1.abi3.so"] = content
            elif name.endswith("/WHEEL"):
                files[name] = content.replace(PUBLISHED_TAG.encode(), STABLE_TAG.encode())
            elif not name.endswith(("/", "/RECORD")):
                files[name] = content
    return files


def write_wheel(path: Path, files: dict[str, bytes]) -> None:
    """Write the files, and the list with their hashes that a wheel needs."""
    record = "-".join(path.name.split("-")[:2]) + ".dist-info/RECORD"
    rows = []
    with ZipFile(path, "w", ZIP_DEFLATED) as wheel:
        for name, content in files.items():
            wheel.writestr(name, content)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
            rows.append(f"{name},sha256={digest.decode()},{len(content)}\n")
        wheel.writestr(record, "".join(rows) + f"{record},,\n")


def build_wheel(
    wheel_directory: str, config_settings: object = None, metadata_directory: object = None
) -> str:
    """Write the wheel into a folder, and return its name, as PEP 517 requires."""
    with TemporaryDirectory() as scratch:
        published = download(Path(scratch))
        name = published.name.replace(PUBLISHED_TAG, STABLE_TAG)
        write_wheel(Path(wheel_directory) / name, stable_files(published))
    return name
