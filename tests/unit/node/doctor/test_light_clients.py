"""`keeper doctor` compares `gloas_epoch` with the fork schedule of a beacon node."""

import json

import pytest

from keeper.devnet.chains import free_port
from keeper.node.doctor.finding import Grade
from keeper.node.doctor.light_clients import check_gloas
from keeper.settings.sections import LightClientConfig
from keeper.web.server import Response, Server

VERSION, NEVER = "0x0700000a", str(2**64 - 1)


def spec(epoch):
    return {"data": {"GLOAS_FORK_EPOCH": epoch, "GLOAS_FORK_VERSION": VERSION}}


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
    found = await check_gloas(1, settings)
    assert (found.grade, text in found.message) == (grade, True), found
