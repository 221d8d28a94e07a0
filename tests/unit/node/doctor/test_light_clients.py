"""`keeper doctor` compares a light client's settings with its beacon node."""

import json
import time
from contextlib import closing

import pytest

from keeper.chain.light_client.rest import SSZ_MEDIA_TYPE
from keeper.chain.light_client.service import spec_of
from keeper.chain.light_client.trust import TrustStore
from keeper.common.storage.store import Store
from keeper.devnet.chains import free_port
from keeper.node.doctor.finding import Grade
from keeper.node.doctor.light_clients import check_gloas, check_trust
from keeper.settings.sections import LightClientConfig
from keeper.web.server import Response, Server
from tests.support.chains.light_client import BeaconEnv

VERSION, NEVER = "0x0700000a", str(2**64 - 1)


def spec(epoch):
    return {"data": {"GLOAS_FORK_EPOCH": epoch, "GLOAS_FORK_VERSION": VERSION}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("served", "epoch", "version", "grade", "text"),
    [
        (spec("900"), 900, VERSION, Grade.OK, "begins at epoch 900"),
        (spec("900"), 901, VERSION, Grade.FAILURE, "gloas_epoch is 901"),
        (spec("900"), 900, "0x06000000", Grade.FAILURE, "with version 0x06000000, but"),
        (spec("900"), -1, VERSION, Grade.FAILURE, "gloas_epoch is not set"),
        (spec(NEVER), -1, VERSION, Grade.OK, "no Gloas fork"),
        (spec(NEVER), 900, VERSION, Grade.FAILURE, "no Gloas fork"),
        ({"data": {}}, -1, VERSION, Grade.OK, "no Gloas fork"),
        (spec("soon"), 900, VERSION, Grade.WARNING, "cannot compare"),
        ([], 900, VERSION, Grade.WARNING, "cannot compare"),
        (None, 900, VERSION, Grade.WARNING, "HTTP status 404"),
    ],
)
async def test_the_gloas_settings_are_graded(nursery, served, epoch, version, grade, text):
    routes = {"/eth/v1/config/spec": lambda _: Response(json.dumps(served).encode())}
    server = Server("127.0.0.1", free_port(), {} if served is None else routes)
    await nursery.start(server.run)
    root = bytes(32)
    settings = LightClientConfig(
        f"http://127.0.0.1:{server.port}",
        root,
        0,
        root,
        {max(0, epoch): bytes.fromhex(version[2:])},
        gloas_epoch=epoch,
    )
    finding = await check_gloas(1, settings)
    assert (finding.grade, text in finding.message) == (grade, True), finding


@pytest.fixture(scope="module")
def chain():
    beacon = BeaconEnv(size=512)
    beacon.grow(30)
    return beacon


@pytest.mark.slow
@pytest.mark.parametrize(
    ("situation", "grade", "text"),
    [
        ({}, Grade.OK, "trusts slot"),
        ({"chain_id": "11155111"}, Grade.FAILURE, "belongs to chain 11155111, not 1"),
        ({"chain_id": "main"}, Grade.WARNING, "no valid chain id"),
        ({"validators": bytes(32)}, Grade.FAILURE, "differ from the settings"),
        ({"forks": {10**6: bytes(4)}}, Grade.FAILURE, "do not rise"),
        ({"serves": False}, Grade.FAILURE, "cannot start from trusted_root"),
        ({"serves": False, "stored": True}, Grade.OK, "trusts slot"),
        ({"age_s": 15 * 86_400}, Grade.FAILURE, "older than the trusting period"),
    ],
)
async def test_the_chain_and_the_trusted_root_are_graded(
    nursery, tmp_path, chain, situation, grade, text
):
    root, validators = chain.final().root, chain.beacon.spec.genesis_validators_root
    began = int(time.time()) - situation.get("age_s", 600)
    genesis = {"genesis_time": str(began), "genesis_validators_root": "0x" + validators.hex()}

    def data(value):
        return lambda _: Response(json.dumps({"data": value}).encode())

    routes = {
        "/eth/v1/config/spec": data({"DEPOSIT_CHAIN_ID": situation.get("chain_id", "1")}),
        "/eth/v1/beacon/genesis": data(genesis),
    }
    if situation.get("serves", True):
        bootstrap = Response(chain.beacon.bootstrap(root).encode(), content_type=SSZ_MEDIA_TYPE)
        routes[f"/eth/v1/beacon/light_client/bootstrap/0x{root.hex()}"] = lambda _: bootstrap
    server = Server("127.0.0.1", free_port(), routes)
    await nursery.start(server.run)
    url, forks = f"http://127.0.0.1:{server.port}", dict(chain.beacon.spec.forks)
    forks |= situation.get("forks", {})
    settings = LightClientConfig(url, root, began, situation.get("validators", validators), forks)
    if situation.get("stored"):
        with closing(Store(tmp_path / "db")) as store:
            TrustStore(store, 1, spec_of(settings), root).save(chain.client().trusted)
    finding = await check_trust(1, settings, tmp_path / "db")
    assert (finding.grade, text in finding.message) == (grade, True), finding
