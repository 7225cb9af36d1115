"""Formats the results for a public issue."""

from __future__ import annotations

import getpass
import os
import re
import socket
import textwrap
from collections.abc import Callable, Iterable, Mapping

from cluster import Document

NAME_WIDTH, RESULT_WIDTH, DETAILS_WIDTH = 13, 13, 110
# Of longer details, the middle is left out.
LINES_MAX = 16
SECRET_VARIABLE = re.compile("TOKEN|SECRET|PASS|KEY|CREDENTIAL|AUTH", re.IGNORECASE)
PATTERNS = [
    (r"\b(runyard_|ry1\.)[\w.]{17,}", "TOKEN"),
    # A URL can have a login, a private host and a signature.
    (r"\b([a-z][a-z0-9+]*://)[^\s`'\")]+", r"\1..."),
    (r"(?<![\w.-])(?!127\.)(\d{1,3}\.){3}\d{1,3}(?![\w-]|\.\d)", "ADDRESS"),
    (r"\b(GPU|MIG)-[0-9a-f-]{36}\b", r"another \1"),
    (r"/home/[^/\s]+", "~"),
]


def redact(text: str, nodes: Iterable[Document], node_name: str) -> str:
    """Removes credentials, and the names and addresses of this user and these hosts."""
    secrets = [value for name, value in os.environ.items() if SECRET_VARIABLE.search(name) and len(value) >= 8]
    for secret in sorted(secrets, key=len, reverse=True):
        text = text.replace(secret, "***")

    names = {socket.gethostname(): "HOST", os.path.expanduser("~"): "~", getpass.getuser(): "USER"}
    for node in nodes:
        names.update({node["address"]: "ADDRESS", node["name"]: "NODE"})
        if node["name"] == node_name:
            names.update({gpu["uuid"]: f"GPU#{gpu['index']}" for gpu in node["devices"]})
    for name in sorted(names.keys() - {"", "/", "root", "workstation", "127.0.0.1"}, key=len, reverse=True):
        text = re.sub(rf"(?<![\w-]){re.escape(name)}(?![\w-])", names[name], text)

    for pattern, replacement in PATTERNS:
        text = re.sub(pattern, replacement, text)
    return text


def render(facts: Mapping[str, str], results: Mapping[str, tuple[str, str]], redacted: Callable[[str], str]) -> str:
    """Returns a Markdown code block."""
    lines = [f"{name:{NAME_WIDTH}}{wrap(redacted(value), NAME_WIDTH)}" for name, value in facts.items()]
    lines += ["", f"{'CHECK':{NAME_WIDTH}}{'RESULT':{RESULT_WIDTH}}DETAILS"]
    for name, (result, details) in results.items():
        lines.append(f"{name:{NAME_WIDTH}}{result:{RESULT_WIDTH}}{wrap(redacted(details), NAME_WIDTH + RESULT_WIDTH)}")
    return "\n".join(["```text", *lines, "```"])


def wrap(text: str, indent: int) -> str:
    lines = [part for line in text.splitlines() for part in textwrap.wrap(line, DETAILS_WIDTH, break_long_words=False, break_on_hyphens=False)]
    if len(lines) > LINES_MAX:
        lines[LINES_MAX // 2 : -LINES_MAX // 2] = ["..."]
    return ("\n" + " " * indent).join(lines)
