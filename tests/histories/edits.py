"""The edits that a commit can make to the toy project."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from .pipelines import MARGIN_POINTS, Pipeline
from .toy import EASIER, LENIENT, Project, Test

_BETTER, _WORSE = 6, -9
_UNSAFE = 40
# The easier test must not reach 100%, where it could not tell two models apart.
_STRENGTHS = range(26, 100 - EASIER)

# An edit gets the project and a number that no other commit has.
Edit = Callable[[Project, int], Project]


def _retrain(points: int) -> Edit:
    return lambda project, serial: replace(project, skill=project.skill + points, training=serial)


def _edit_features(points: int, layouts: int = 0) -> Edit:
    return lambda project, serial: replace(project, bonus=project.bonus + points, layout=project.layout + layouts, features_note=serial)


def _edit_server(points: int) -> Edit:
    return lambda project, serial: replace(project, offset=project.offset + points, server_note=serial)


def _edit_test(change: Callable[[Test], Test]) -> Edit:
    return lambda project, _: replace(project, test=change(project.test))


MODEL_EDITS: dict[str, Edit] = {
    "better weights": _retrain(_BETTER),
    "worse weights": _retrain(_WORSE),
    "weights at the margin": _retrain(-MARGIN_POINTS),
    "slightly worse weights": _retrain(-1),
    "equal weights": _retrain(0),
    "less safe weights": lambda project, serial: replace(project, safety=_UNSAFE, training=serial),
    "better features": _edit_features(_BETTER),
    "better features in a new layout": _edit_features(_BETTER, layouts=1),
    "worse features": _edit_features(_WORSE),
    "equal features": _edit_features(0),
    "better server": _edit_server(_BETTER),
    "worse server": _edit_server(_WORSE),
    "equal server": _edit_server(0),
    "moved module": lambda project, serial: replace(project, module=f"package{serial}.features"),
    "README": lambda project, serial: replace(project, readme_note=serial),
}

TEST_EDITS: dict[str, Edit] = {
    "more examples": _edit_test(lambda test: replace(test, size=test.size + 100)),
    "one other label": _edit_test(lambda test: replace(test, wrong_labels=test.wrong_labels + 1)),
    "other test folder": _edit_test(lambda test: replace(test, edition=test.edition + 1)),
    "other scorer helper": _edit_test(lambda test: replace(test, forgiven=LENIENT - test.forgiven)),
    "other judge": _edit_test(lambda test: replace(test, judge=3 - test.judge)),
    "other encoding": _edit_test(lambda test: replace(test, encoding=test.encoding + 1)),
}


def possible_test_edits(pipeline: Pipeline) -> list[str]:
    needs = {"other judge": pipeline.has_judge, "other encoding": pipeline.prepares_test, "other scorer helper": not pipeline.is_from_init}
    return [name for name in TEST_EDITS if needs.get(name, True)]


def apply_edits(project: Project, names: Iterable[str], serial: int) -> Project:
    """Returns the edited project. An edit that would take the accuracy near 0 or 100% keeps it instead."""
    for name in names:
        edited = {**MODEL_EDITS, **TEST_EDITS}[name](project, serial)
        if not all(strength in _STRENGTHS for strength in edited.strengths):
            edited = replace(edited, skill=project.skill, bonus=project.bonus, offset=project.offset)
        project = edited
    return project
