"""Scientific libraries, data files, memory limits and debugging work in the sandbox."""

import numpy as np
import pytest

from policies.sandbox.process import PolicyFault, PolicySpec
from policies.sandbox.session import open_session
from tests.support.policies.views import market_view

POLICY = """
import msgspec
from policies.api import *
{top}
class Config(msgspec.Struct): ...
class It:
    manifest = Manifest(kind=Kind.ROUTING, config=Config, {manifest})
    def __init__(self, config): ...
    def decide(self, view, state):
        {line}
        return [], str(result).encode()
"""


def policy(folder, line, top="", manifest=""):
    (folder / "it.py").write_text(POLICY.format(top=top, line=line, manifest=manifest))
    return PolicySpec("it", f"{folder / 'it.py'}:It")


async def result_of(spec):
    async with open_session(spec) as session:
        return (await session.decide(market_view())).state.decode()


async def test_parts_of_numpy_that_load_late_are_not_charged_to_the_budget(tmp_path):
    np.save(tmp_path / "weights.npy", [1, 2, 9])
    line = (
        "import numpy as np; np.fft.fft(np.random.default_rng(view.seed).normal(size=4));"
        " result = np.median(np.load('weights.npy'))"
    )
    async with open_session(policy(tmp_path, line)) as session:
        body = session._encode([market_view(), b""])
        assert (await session.child.decide(body, market_view().view, 0.05)).state == b"2.0"
        assert session.child.imported


@pytest.mark.long
async def test_pandas_scipy_and_a_pickled_scikit_learn_model_work(tmp_path):
    import joblib
    from sklearn.ensemble import HistGradientBoostingRegressor

    (tmp_path / "models").mkdir()
    model = HistGradientBoostingRegressor(max_iter=2).fit([[0], [1]], [3, 3])
    joblib.dump(model, tmp_path / "models/it.joblib")
    (tmp_path / "prices.csv").write_text("time,close\n2024-01-01,1\n2024-01-02,3\n")
    top = "import joblib, pandas as pd, scipy.stats\nMODEL = joblib.load('models/it.joblib')"
    line = (
        "from sklearn.linear_model import Ridge; Ridge().fit([[0], [1]], [0, 1]);"
        " frame = pd.read_csv('prices.csv', index_col=0, parse_dates=True);"
        " frame = frame.tz_localize('Asia/Tokyo');"
        " result = frame.close.rolling(2).mean().iloc[-1] + scipy.stats.norm.cdf(0)"
        " + MODEL.predict([[0]])[0]"
    )
    assert await result_of(policy(tmp_path, line, top)) == "5.5"


@pytest.mark.parametrize("name", ["credentials.json", "link.csv", "data/home/wallet.json"])
async def test_naming_a_file_does_not_expose_what_may_be_a_secret(tmp_path, name):
    (tmp_path / "data/home").mkdir(parents=True)
    for file in ("credentials.json", "data/home/wallet.json", "data/home/keeper.toml"):
        (tmp_path / file).write_text("secret")
    (tmp_path / "link.csv").symlink_to(tmp_path / "credentials.json")
    with pytest.raises(PolicyFault, match=r"file: .*a policy may read tables and models"):
        await result_of(policy(tmp_path, f"result = open({name!r}).read()"))


async def test_the_manifest_sets_the_memory_limit(tmp_path):
    line = "result = len(bytes({} << 20)) >> 20"
    assert await result_of(policy(tmp_path, line.format(700), manifest="mem_mb=800")) == "700"
    for manifest in ("mem_mb=64", "mem_mb=4096"):  # released policies had 512 MiB with any value
        assert await result_of(policy(tmp_path, line.format(400), manifest=manifest)) == "400"
    for size, manifest in ((2100, "mem_mb=4096"), (600, "")):
        with pytest.raises(PolicyFault, match="memory"):
            await result_of(policy(tmp_path, line.format(size), manifest=manifest))


async def test_a_fault_carries_the_authors_frames_and_output(tmp_path):
    top = "import json, logging\ndef parse(state): return json.loads(state)"
    line = "print('before'); logging.info('noted'); breakpoint(); result = parse(state)"
    with pytest.raises(PolicyFault, match=r"JSONDecodeError.*\(it\.py:5\) in view") as caught:
        await result_of(policy(tmp_path, line, top))
    trace, output = caught.value.__notes__
    assert "in decide" in trace
    assert "return json.loads(state)" in trace
    assert "worker.py" not in trace
    assert output.splitlines()[1:3] == ["before", "INFO noted"]
    assert "--in-process" in output


async def test_a_needed_field_that_no_node_fills_is_refused_at_load(tmp_path):
    with pytest.raises(PolicyFault, match=r"a routing policy gets no 'tasks'; its views hold"):
        await result_of(policy(tmp_path, "result = 1", manifest="needs=('orders', 'tasks')"))
    line = "result = view.tasks"
    assert await result_of(policy(tmp_path, line, manifest="wants=('tasks',)")) == "()"
