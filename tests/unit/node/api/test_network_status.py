"""The status of a chain shows a Bitcoin catch-up without hiding an error."""

from types import SimpleNamespace

from keeper.node.api.network_status import NetworkStatus


def test_a_catch_up_is_shown_beside_the_error():
    watcher = SimpleNamespace(chain=SimpleNamespace(progress="catching up"), trouble="no answer")
    status = SimpleNamespace(_parts=SimpleNamespace(watchers={2: watcher}), _light_clients={})
    assert NetworkStatus.trouble(status, 2) == "catching up; no answer"
    watcher.chain, watcher.trouble = object(), ""
    assert NetworkStatus.trouble(status, 2) == ""
