"""Archives come over HTTP from the registry in npm's settings, on a machine without npm."""

import os

import pytest

from keeper.common.errors import UnreachableError
from keeper.devnet.protocols import npm_registry
from keeper.devnet.protocols.npm_registry import fetch_archive
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

ARCHIVE = "/@tools/anvil/-/anvil-1.7.1.tgz"


@pytest.fixture
def registry(tmp_path, monkeypatch):
    """A registry that answers with each of `statuses`, and then with the path that it was asked."""

    class Handler(QuietHandler):
        def do_GET(self):
            self.reply(server.statuses.pop(0) if server.statuses else 200, self.path.encode())

    for name in list(os.environ):
        if name.lower().startswith("npm_config_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    with LoopbackServer(Handler) as server:
        server.statuses, server.url = [], server.origin
        monkeypatch.setattr(npm_registry, "DEFAULT_REGISTRY", f"{server.url}/default")
        monkeypatch.setenv("PATH", str(tmp_path))
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("NPM_CONFIG_GLOBALCONFIG", str(tmp_path / "global"))
        yield server


def fetched(folder):
    return fetch_archive("@tools/anvil@1.7.1", folder).read_text()


@pytest.mark.slow
def test_the_registry_is_chosen_as_npm_chooses_it(registry, tmp_path, monkeypatch):
    assert fetched(tmp_path) == f"/default{ARCHIVE}"
    (tmp_path / "global").write_text(f"registry={registry.url}/system/")
    assert fetched(tmp_path) == f"/system{ARCHIVE}"
    monkeypatch.setenv("MIRROR", registry.url)
    (tmp_path / ".npmrc").write_text('\ufeffregistry = "${MIRROR}/user" ; ours\r\n#registry=x\r\n')
    assert fetched(tmp_path) == f"/user{ARCHIVE}"
    monkeypatch.setenv("NPM_CONFIG_REGISTRY", f"{registry.url}/variable")
    assert fetched(tmp_path) == f"/variable{ARCHIVE}"
    (tmp_path / ".npmrc").write_text(f"@tools:registry={registry.url}/scope")
    assert fetched(tmp_path) == f"/scope{ARCHIVE}"
    assert fetch_archive("solc@0.8.19", tmp_path).read_text() == "/variable/solc/-/solc-0.8.19.tgz"


def test_a_server_error_is_retried_and_a_refusal_is_named(registry, tmp_path):
    registry.statuses += [503]
    assert fetched(tmp_path).endswith(ARCHIVE)
    registry.statuses += [401]
    with pytest.raises(UnreachableError, match="status 401"):
        fetched(tmp_path)


def test_npm_fetches_from_a_registry_that_needs_a_login(registry, tmp_path):
    (tmp_path / "npm").write_text('#!/bin/sh\nprintf "%s" "$3" >packed.tgz\n')
    (tmp_path / "npm").chmod(0o755)
    registry.statuses += [401]
    assert fetched(tmp_path) == "@tools/anvil@1.7.1"


@pytest.mark.usefixtures("registry")
def test_a_download_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(npm_registry, "MAX_BYTES", 10)
    with pytest.raises(UnreachableError, match="larger than"):
        fetched(tmp_path)
