"""The operator's consent applies once, and only to the halt for which it was given."""

from pathlib import Path

from keeper.network.epoch.resume_request import take_request, write_request


def test_a_request_counts_once_and_only_at_its_final_view(tmp_path: Path) -> None:
    write_request(tmp_path, 1, 40)
    assert [take_request(tmp_path, 1, view) for view in (40, 40)] == [True, False]
    write_request(tmp_path, 1, 40)
    assert [take_request(tmp_path, 1, view) for view in (41, 40)] == [False, False]
