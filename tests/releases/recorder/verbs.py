"""Reads the verbs and flags from the pages of `--help`."""

import re
from typing import Any

from .cluster import Cluster


def parse_argument(header: str, description: str) -> dict[str, Any]:
    """Parses one entry of `--help`. Defaults that are described in words are left out."""
    text = " ".join(description.split())
    argument: dict[str, Any] = {}
    if flag := re.match(r"(?:(-\w), )?(--[\w-]+)(.*)", header):
        argument = {"long": flag[2], "short": flag[1], "takes_value": "<" in flag[3]}
    else:
        argument = {"positional": header}
    default = re.search(r"\[default: ([^\s\]]+)\]", text)
    env = re.search(r"\[env: ([^\]]+)\]", text)
    inline = re.search(r"\[possible values: ([^\]]+)\]", text)
    listed = re.findall(r"^ +- ([^\s:]+)", description, re.MULTILINE)
    argument["default"] = default and default[1]
    argument["env"] = env and env[1].split(", ")
    argument["values"] = inline[1].split(", ") if inline else listed
    return {key: value for key, value in argument.items() if value}


def record_verbs(cluster: Cluster, verb: str = "") -> list[dict[str, Any]]:
    """Returns a verb and all verbs below it. Global flags are listed once, at the top."""
    page = cluster.run(f"{verb} --help").decode()
    sections = dict(re.findall(r"^(\w[\w ]*):\n((?:(?: .*)?\n)+)", page, re.MULTILINE))
    arguments = [
        parse_argument(header.strip(), description)
        for title, body in sections.items()
        if title != "Commands" and not (verb and title == "Global options")
        for header, description in re.findall(r"^( {2,6}[-<\[].*)\n((?:(?: {10}.*)?\n)*)", body, re.MULTILINE)
        if "--help" not in header
    ]
    usage = page.split("Usage: ")[1].splitlines()[0]
    verbs = [{"verb": verb, "required_flags": re.findall(r" (--[\w-]+)", usage), "arguments": arguments}]
    # The top-level page groups its verbs under several headings.
    listed = sections.get("Commands", "") if verb else "".join(sections.values())
    for name, summary in re.findall(r"^  ([a-z]\S*)(.*(?:\n   .*)*)", listed, re.MULTILINE):
        below = record_verbs(cluster, f"{verb} {name}".strip())
        if aliases := re.search(r"\[alias(?:es)?: ([^\]]+)\]", " ".join(summary.split())):
            below[0]["aliases"] = aliases[1].split(", ")
        verbs += below
    return verbs
