"""`scripts/test --changed` finds the tests that depend on a file."""

import pytest

from scripts.tools.affected_tests import affected

NEAR, FAR = "tests/unit/test_near.py", "tests/unit/test_far.py"
WHOLE = "tests/integration/test_whole.py"
SOURCES = {
    "keeper/fees.py": 'TABLE = read("fees.toml")',
    "keeper/plan.py": "from keeper import (\n    other,\n    fees,\n)",
    FAR: 'patch("keeper.plan.choose")',
    NEAR: 'from keeper.fees import TABLE\nimport_module(f"keeper.commands.{name}")',
    WHOLE: "import keeper.plan, tests.support.page",
    "tests/support/page.py": "import tests.support.pages.browser",
    "keeper/commands/pay.py": "",
}


@pytest.mark.parametrize(
    ("changed", "tests"),
    [
        ("keeper/fees.py", [NEAR, FAR]),
        ("keeper/fees.toml", [NEAR, FAR]),
        ("keeper/plan.py", [WHOLE, FAR]),
        ("tests/unit/conftest.py", [FAR, NEAR]),
        ("keeper/commands/pay.py", [NEAR]),
        ("keeper/static/draw.js", [WHOLE]),
        (NEAR, [NEAR]),
        ("tests/unit/test_deleted.py", []),
    ],
)
def test_the_nearest_tests_come_first(changed, tests):
    assert affected([changed], SOURCES) == tests
