"""A request to resume acts once, and a command reads only the answer to its own request."""

from pathlib import Path

from keeper.network.epoch.resume_request import (
    REQUEST_FILE,
    ResumeAnswer,
    ResumeRequest,
    take_answer,
    take_request,
    write_answer,
    write_request,
)


def test_a_request_is_taken_once_and_a_malformed_one_is_dropped(tmp_path: Path) -> None:
    write_request(tmp_path, request := ResumeRequest("a", 40))
    assert [take_request(tmp_path), take_request(tmp_path)] == [request, None]
    (tmp_path / REQUEST_FILE).write_text("epoch 1, view 40\n")
    assert take_request(tmp_path) is None
    assert not list(tmp_path.iterdir())


def test_the_answer_to_an_earlier_request_is_ignored(tmp_path: Path) -> None:
    write_answer(tmp_path, ResumeAnswer("earlier", 40))
    assert take_answer(tmp_path, ResumeRequest("a")) is None
    write_answer(tmp_path, answer := ResumeAnswer("a", 41))
    assert take_answer(tmp_path, ResumeRequest("a")) == answer
