"""Pass the operator's consent from `keeper network committee resume` to the running member.

The request names the final view that the operator saw, so it cannot apply to a later halt.
"""

from pathlib import Path

from keeper.common.files import replace_file

REQUEST_FILE = "resume.request"


def write_request(home: Path, epoch: int, view: int) -> None:
    """Ask the member of this home to continue from a final view."""
    replace_file(home / REQUEST_FILE, _content(epoch, view))


def take_request(home: Path, epoch: int, view: int) -> bool:
    """Delete any request, and return whether it was for this final view."""
    path = home / REQUEST_FILE
    try:
        content = path.read_bytes()
        path.unlink()
    except OSError:
        return False
    return content == _content(epoch, view)


def _content(epoch: int, view: int) -> bytes:
    return f"epoch {epoch}, view {view}\n".encode()
