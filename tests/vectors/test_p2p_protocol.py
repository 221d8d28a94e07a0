"""The example encodings of the wire protocol have the bytes that the code produces."""

import textwrap

from tests.support.peers.examples import examples
from tests.support.shared_data import ROOT

PAGE = ROOT / "docs" / "reference/wire-protocol.md"
BEGIN, END = "<!-- examples: begin -->\n", "<!-- examples: end -->"


def test_example_bytes_are_current(request):
    blocks = []
    for name, data in examples().items():
        lines = "\n".join(textwrap.wrap(data.hex(), 96))
        blocks.append(f"{name}, {len(data)} bytes:\n\n```\n{lines}\n```\n")
    before, _, rest = PAGE.read_text().partition(BEGIN)
    text = before + BEGIN + "\n".join(blocks) + END + rest.partition(END)[2]
    if request.config.getoption("--update"):
        PAGE.write_text(text)
    assert PAGE.read_text() == text, "the wire format is released, so these bytes must not change"
