"""The page of example encodings has the bytes that the code produces."""

import textwrap

from tests.support.p2p_examples import examples
from tests.support.shared_data import ROOT

PAGE = ROOT / "docs" / "reference/wire-examples.md"


def test_example_bytes_are_current(request):
    text = (
        "# Example encodings\n\n"
        "This page is generated. It has one encoded example of each message of the\n"
        "[wire protocol](wire-protocol.md).\n"
    )
    for name, data in examples().items():
        lines = "\n".join(textwrap.wrap(data.hex(), 96))
        text += f"\n## {name}\n\n{len(data)} bytes.\n\n```\n{lines}\n```\n"
    if request.config.getoption("--update"):
        PAGE.write_text(text)
    assert PAGE.read_text() == text, "the wire format is released, so these bytes must not change"
