"""The page docs/reference/contract-versions.md, made from the record `Contracts`."""

import ast
import inspect
from dataclasses import asdict
from itertools import pairwise

from keeper.settings.contract_versions import CONTRACT_VERSIONS, Contracts


def contract_versions() -> str:
    """Return the page: what each contract version changes."""
    lines = [
        "# Contract versions",
        "",
        "This page is generated from the record `Contracts`. The rest of the manual describes the",
        "newest version. A network keeps the contracts with which it was deployed, and lacks every",
        "change that is listed for the later ones. Keepers serve all versions, but the older ones",
        "can lose funds, so [end such a network]"
        "(../how-to/upgrade.md#end-a-network-with-older-contracts).",
    ]
    texts = _field_texts()
    for earlier, number in reversed(list(pairwise(CONTRACT_VERSIONS))):
        lines += ["", f"## Contract version {number}", "", "| Field | Change |", "|---|---|"]
        before = asdict(CONTRACT_VERSIONS[earlier])
        for name, value in asdict(CONTRACT_VERSIONS[number]).items():
            if value != before[name]:
                lines.append(f"| `{name}` | {texts[name]} |")
    return "\n".join(lines) + "\n"


def _field_texts() -> dict[str, str]:
    (definition,) = ast.parse(inspect.getsource(Contracts)).body
    return {
        ast.unparse(field.target): " ".join(ast.literal_eval(text.value).split())
        for field, text in pairwise(ast.iter_child_nodes(definition))
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }
