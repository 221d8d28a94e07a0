"""Generate the reference page of `keeper.toml` from the declared settings."""

from collections.abc import Container, Mapping
from typing import Any, get_args, get_origin

import msgspec

from keeper.settings.config import Config
from keeper.settings.sections import Section
from keeper.settings.template import (
    constraints_of,
    default_of,
    description_of,
    summary_of,
    value_text,
)


def reference(named: Mapping[str, tuple[type[Section], Mapping[str, type[Section]]]]) -> str:
    """Return docs/reference/configuration.md: every section and key with range and default.

    Args:
        named: for each table of `[TABLE.NAME]` sections, their common keys and those of each kind.
    """
    lines = [
        "# Configuration",
        "",
        "This page is generated from the declarations of `keeper.toml`, a keeper's settings.",
        "`keeper init` writes the file, and the keeper (the *node*) reads it when it starts.",
        "Network-wide values are in `network.json`. CHAIN is a chain id, NAME is your choice, and",
        "ppm means parts per million.",
        "",
    ]
    other_rows = []
    for row in msgspec.structs.fields(Config):
        kind = _section_in(row.type)
        if kind is None:
            if row.name not in ("home", *named):
                other_rows.append(f"| `[{row.name}]` | {description_of(row.type)} |")
            continue
        lines += _reference_table(row.name if row.type is kind else f"{row.name}.CHAIN", kind)
    for table, (common, kinds) in named.items():
        lines += _reference_table(f"{table}.NAME", common)
        for name, kind in kinds.items():
            arguments = f"{table}.NAME", kind, f" of kind {name}", common.__struct_fields__
            lines += _reference_table(*arguments)
    lines += ["## Other sections", "", "| section | meaning |", "|---|---|", *other_rows, ""]
    lines += ["Without a password file, the keeper reads the password from `KEEPER_PASSWORD`.", ""]
    return "\n".join(lines)


def _reference_table(
    title: str, kind: type[Section], suffix: str = "", skipped: Container[str] = ()
) -> list[str]:
    """Return the table of a section's keys, followed by the tables of its subsections."""
    lines = [f"{'###' if suffix else '##'} [{title}]{suffix}", "", summary_of(kind), ""]
    lines += ["| key | meaning | default |", "|---|---|---|"]
    subsections = []
    for field in msgspec.structs.fields(kind):
        if inner := _section_in(field.type):
            per_chain = ".CHAIN" if get_origin(field.type) is dict else ""
            subsections += _reference_table(f"{title}.{field.name}{per_chain}", inner, suffix)
        elif field.name not in skipped:
            default = "required" if field.required else "unset"
            if not field.required and default_of(field) is not None:
                default = f"`{value_text(default_of(field))}`"
            lines.append(
                f"| `{field.name}` | {description_of(field.type)}{_range(field.type)} | {default} |"
            )
    return [*lines, "", *subsections]


def _section_in(kind: Any) -> type[Section] | None:
    """Return the section type of a field that holds one section, or one per chain."""
    for candidate in (kind, *get_args(kind)):
        if isinstance(candidate, type) and issubclass(candidate, Section):
            return candidate
    return None


def _range(kind: Any) -> str:
    """Describe the allowed range of a number."""
    if get_origin(kind) is None and not constraints_of(kind):
        return ""
    minimum = next((meta.ge for meta in constraints_of(kind) if meta.ge is not None), None)
    maximum = next((meta.le for meta in constraints_of(kind) if meta.le is not None), None)
    if minimum and maximum is not None:
        return f" {minimum} to {maximum}."
    return f" At most {maximum}." if maximum is not None else ""
