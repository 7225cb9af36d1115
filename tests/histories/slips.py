"""The small mistakes that a person can make in a pipeline file."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Literal

from .document import Document, KeyPath, walk

SlipKind = Literal["delete", "misspell", "misspell the value of", "misspell the model of", "drop the unit of"]

_ALIAS = re.compile(r"[\w-]+@[a-z]+")


@dataclass(frozen=True)
class Slip:
    kind: SlipKind
    path: KeyPath

    def __str__(self) -> str:
        return f"{self.kind} {'.'.join(self.path)}"

    @property
    def removes_push_trigger(self) -> bool:
        return self.kind == "delete" and self.path in (("triggers",), ("triggers", "push"))

    @property
    def renames_stage(self) -> bool:
        return self.kind == "misspell" and self.path[:-1] == ("stages",)

    def removes_margin(self, document: Document) -> bool:
        """Returns whether a check's `margin` is deleted, alone or with its check or gate."""
        margins = (path for path, _ in walk(document) if path[-1] == "margin" and "checks" in path)
        return self.kind == "delete" and any(path[: len(self.path)] == self.path for path in margins)

    def apply(self, document: Document) -> None:
        *parents, key = self.path
        for parent in parents:
            document = document[parent]

        if self.kind == "delete":
            del document[key]
        elif self.kind == "misspell":
            document[_misspell(key)] = document.pop(key)
        elif self.kind == "misspell the value of":
            document[key] = _misspell(document[key])
        elif self.kind == "misspell the model of":
            model, _, alias = document[key].partition("@")
            document[key] = f"{_misspell(model)}@{alias}"
        else:
            document[key] = document[key].removesuffix("pt")


def list_slips(document: Document) -> list[Slip]:
    slips = []
    for path, value in walk(document):
        kinds: list[SlipKind] = ["delete", "misspell"]
        text = value if isinstance(value, str) else ""
        if text and path[-1] == "needs":
            kinds.append("misspell the value of")
        elif _ALIAS.fullmatch(text):
            kinds += ["misspell the value of", "misspell the model of"]
        elif re.fullmatch(r"[\d.]+pt", text):
            kinds.append("drop the unit of")
        slips += [Slip(kind, path) for kind in kinds]
    return slips


def _misspell(word: str) -> str:
    """Doubles the last letter, which changes every word."""
    return word + word[-1]
