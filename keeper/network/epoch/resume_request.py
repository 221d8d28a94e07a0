"""The files by which `keeper network committee resume` talks to the running member.

    request without a view ─▶ the plan ─▶ the operator reads it ─▶ request with the plan's view
        ─▶ a new plan, which is carried out

The second request names the view that the operator saw, so it cannot apply to a later halt.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from keeper.common.storage.files import replace_file

REQUEST_FILE, ANSWER_FILE = "resume.request", "resume.answer"
OPTION = "--accept-lost-decisions"


class ResumeRequest(msgspec.Struct, frozen=True):
    """A question for the plan, or the operator's consent to it.

    Args:
        id: a random text, which the answer repeats.
        view: the view from which the operator agrees to continue; None only asks for the plan.
        accepts_loss: whether the operator gave `OPTION`.
    """

    id: str
    view: int | None = None
    accepts_loss: bool = False


class ResumeAnswer(msgspec.Struct, frozen=True):
    """The plan for ending a halt. It was carried out if the request had a view, unless refused.

    Args:
        id: that of the request.
        view: the view from which the committee would continue.
        lines: the plan and its consequences, for the operator.
        refusal: why the member does not resume, or empty.
        remedy: what the operator can do about that.
    """

    id: str
    view: int = 0
    lines: tuple[str, ...] = ()
    refusal: str = ""
    remedy: str = ""


def write_request(home: Path, request: ResumeRequest) -> None:
    """Leave a request for the member of this home."""
    replace_file(home / REQUEST_FILE, msgspec.json.encode(request))


def take_request(home: Path) -> ResumeRequest | None:
    """Delete any request, and return it if it is well-formed."""
    return _take(home / REQUEST_FILE, ResumeRequest)


def write_answer(home: Path, answer: ResumeAnswer) -> None:
    """Leave an answer for the command."""
    replace_file(home / ANSWER_FILE, msgspec.json.encode(answer))


def take_answer(home: Path, request: ResumeRequest) -> ResumeAnswer | None:
    """Delete any answer, and return it if it belongs to a request."""
    answer = _take(home / ANSWER_FILE, ResumeAnswer)
    return answer if answer is not None and answer.id == request.id else None


def _take[Message](path: Path, kind: type[Message]) -> Message | None:
    with suppress(OSError, msgspec.DecodeError):
        content = path.read_bytes()
        path.unlink()
        return msgspec.json.decode(content, type=kind)
    return None
