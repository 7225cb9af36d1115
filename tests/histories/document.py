"""Reads and writes the part of YAML that `init` uses: block mappings, flow collections, scalars of one line, and comments."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

# Values are mappings, lists, or the text of a scalar with its quotes.
Document = dict[str, Any]
KeyPath = tuple[str, ...]

_QUOTED = r""""(?:[^"\\]|\\.)*"|'(?:[^']|'')*'"""
_BLOCK_ENTRY = re.compile(rf"( *)([\w.-]+):(?: +((?:{_QUOTED}|[^#]|(?<! )#)*?))?(?: +#.*)?")
_FLOW_TOKEN = re.compile(rf"{_QUOTED}|[\[\]{{}}]|[\w.-]+: |[^\s,\[\]{{}}][^,\[\]{{}}]*")


def parse(text: str) -> Document:
    """Raises `ValueError` for a line outside that part of YAML."""
    document: Document = {}
    parents = [(-1, document)]
    for line in text.splitlines():
        if line.lstrip()[:1] in ("", "#"):
            continue
        entry = _BLOCK_ENTRY.fullmatch(line.rstrip())
        if entry is None:
            raise ValueError(f"the checker cannot read this line of YAML: {line}")

        indent, key, value = len(entry[1]), entry[2], entry[3]
        while parents[-1][0] >= indent:
            parents.pop()
        parent = parents[-1][1]
        if not value:
            parent[key] = {}
            parents.append((indent, parent[key]))
        elif value[0] in "[{":
            tokens = (token.strip() for token in _FLOW_TOKEN.findall(value))
            parent[key] = _parse_flow(next(tokens), tokens)
        else:
            parent[key] = value
    return document


def _parse_flow(first: str, rest: Iterator[str]) -> object:
    if first == "[":
        return [_parse_flow(token, rest) for token in iter(rest.__next__, "]")]
    if first == "{":
        return {key.removesuffix(":"): _parse_flow(next(rest), rest) for key in iter(rest.__next__, "}")}
    return first


def render(document: Document, indent: str = "") -> str:
    """Writes one key on each line."""
    return "".join(
        f"{indent}{key}:\n{render(value, indent + '  ')}" if value and isinstance(value, dict) else f"{indent}{key}: {_render_flow(value)}\n"
        for key, value in document.items()
    )


def _render_flow(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key}: {_render_flow(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_render_flow, value)) + "]"
    return str(value)


def walk(document: Document, parent: KeyPath = ()) -> Iterator[tuple[KeyPath, object]]:
    """Returns each key's path and value, a mapping before its keys."""
    for key, value in document.items():
        yield (*parent, key), value
        if isinstance(value, dict):
            yield from walk(value, (*parent, key))
