"""The descriptor's digest is independent of the release and of the file's formatting."""

import json
from dataclasses import dataclass, fields, replace
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from keeper.common.errors import ConfigError
from keeper.settings import network
from keeper.settings.network import ChainSpec
from tests.support.models import snapshots

SPEC = snapshots.FIRST_SPEC.with_rule_set(1)
FIRST_RELEASE = "a9e71e35867fdf981f58d58e2caac9e8a3c74ef5fc8eed36ab71d623304c5a9b"
"""The digest that release 0.1.0 computes for `SPEC`."""


@dataclass(frozen=True, slots=True)
class LaterChain(ChainSpec):
    """A chain with a field from a future release."""

    rollup: str = "none"


def later(**values: str) -> network.NetworkSpec:
    chain = SPEC.chains[0]
    row = {field.name: getattr(chain, field.name) for field in fields(chain)}
    return replace(SPEC, chains=(LaterChain(**row, **values),))


def test_the_digest_is_that_of_the_first_release() -> None:
    assert SPEC.digest().hex() == FIRST_RELEASE


def test_an_added_field_affects_the_digest_only_if_it_is_set() -> None:
    assert later().digest() == SPEC.digest()
    assert later(rollup="zk").digest() != SPEC.digest()
    assert later(rollup="zk").to_json()["chains"][0]["rollup"] == "zk"


def test_feed_heartbeats_and_thresholds_round_trip_and_affect_the_digest() -> None:
    chain = SPEC.chains[0]
    feeds = tuple(replace(feed, heartbeat_s=3_600, threshold_ppm=500) for feed in chain.feeds)
    slow = replace(SPEC, chains=(replace(chain, feeds=feeds), *SPEC.chains[1:]))
    assert feeds
    assert network.from_json(slow.to_json()) == slow
    assert slow.digest() != SPEC.digest()
    raw = slow.to_json()
    raw["chains"][0]["thresholds"]["DOGE-USD"] = 500
    with pytest.raises(ConfigError, match="the threshold of DOGE-USD"):
        network.from_json(raw)
    raw["chains"][0]["heartbeats"]["DOGE-USD"] = 3_600
    with pytest.raises(ConfigError, match="DOGE-USD has a heartbeat but no feed"):
        network.from_json(raw)


def test_a_descriptor_edited_by_hand_has_the_same_digest(tmp_path: Path) -> None:
    value = SPEC.to_json()
    value["hub"] = str(value["hub"])
    chain = value["chains"][0]
    chain["id"] = str(chain["id"])
    chain["tokens"][0]["asset"] = " USDC "
    path = tmp_path / "network.json"
    path.write_bytes(b"\xef\xbb\xbf" + json.dumps(value, indent=2).replace("\n", "\r\n").encode())
    assert network.load(path).digest() == SPEC.digest()


def test_a_genesis_time_in_seconds_is_rejected() -> None:
    with pytest.raises(ConfigError, match="genesis_time_ms 1700000000 is in seconds"):
        network.from_json(SPEC.to_json() | {"genesis_time_ms": 1_700_000_000})


def test_the_clock_is_in_blocks_unless_the_generation_uses_seconds() -> None:
    newer = replace(SPEC, generation=network.GENERATION_2)
    assert SPEC.clock(7, 1_700_000_000) == 7
    assert newer.clock(7, 1_700_000_000) == 1_700_000_000
    assert newer.digest() != SPEC.digest()
    assert network.from_json(newer.to_json()) == newer


def test_a_future_generation_is_rejected() -> None:
    with pytest.raises(ConfigError, match="generation 3 need a newer release"):
        network.from_json(SPEC.to_json() | {"generation": 3})


def test_unknown_fields_are_ignored_with_a_warning() -> None:
    with capture_logs() as logs:
        network.from_json(SPEC.to_json() | {"rpc": {}})
        value = SPEC.to_json() | {"comment": "mine"}
        value["chains"][0]["rollup"] = "zk"
        assert network.from_json(value) == SPEC
    assert [line["fields"] for line in logs] == [["comment", "rollup"]]


def test_a_chain_that_is_listed_twice_is_refused() -> None:
    value = SPEC.to_json()
    value["chains"].append(value["chains"][0] | {"start_block": 10**9})
    with pytest.raises(ConfigError, match="listed twice"):
        network.from_json(value)
