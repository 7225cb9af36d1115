"""The toy project: what a commit holds, and the files that it is written as."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from string import Template

from . import scripts
from .pipelines import MARGIN_POINTS, Pipeline
from .slips import Slip

# How many tenths of the examples a lenient scorer or judge counts as correct.
LENIENT = 4
# How many points every model gains on an even edition of the test.
EASIER = 12


@dataclass(frozen=True)
class Test:
    """Everything that decides a score, apart from the answers."""

    size: int = 1000
    wrong_labels: int = 0
    edition: int = 1  # Each edition has its own folder and the same IDs. Even ones are easier.
    forgiven: int = 0
    judge: int = 1  # Version 2 is lenient.
    encoding: int = 1


@dataclass(frozen=True)
class Project:
    skill: int = 50
    training: int = 0  # Makes the weights differ, and changes no answer.
    safety: int = 95  # The score in the second gate's test, in percent.
    layout: int = 1  # Weights lose 20 points with feature code of another layout.
    bonus: int = 0  # The feature code's effect.
    offset: int = 0  # The server's effect.
    module: str = "features"
    features_note: int = 0
    server_note: int = 0
    readme_note: int = 0
    from_run: str = ""  # The ad hoc run that the training names.
    test: Test = Test()
    slip: Slip | None = None  # A mistake in the pipeline file.

    @property
    def weights(self) -> str:
        return f"{self.skill} {self.layout} {self.test.encoding} {self.safety} {self.training}"

    @property
    def module_path(self) -> str:
        return self.module.replace(".", "/") + ".py"

    @property
    def strengths(self) -> tuple[int, int]:
        """The accuracy in percent, with and without the server. Equal strengths give equal answers."""
        return self.skill + self.bonus + self.offset, self.skill + self.bonus


def examples_command(pipeline: Pipeline, test: Test) -> str:
    """Returns a shell command that writes the test's examples, as lines of ID, example and label."""
    # In the same order, a weaker model on the easier edition would get exactly the same examples right as a stronger one before.
    difficulty = "$1 % 100" if test.edition % 2 else f"$1 * 7 % 100 - {EASIER}"
    program = f"d = {difficulty}; c = int($1 / 7) % 2; print $1, (d < 0 ? 0 : d) + 100 * c, ($1 < {test.wrong_labels} ? 1 - c : c)"
    lines = f"seq 0 {test.size - 1} | awk '{{ {program} }}'"
    if pipeline.is_from_init:
        return f"{{ echo id x label; {lines}; }} | tr ' ' , >test.csv"
    folder = f"data{test.edition}"
    return f"rm -rf data[0-9]*; mkdir {folder}; {lines} >{folder}/examples"


def render_files(pipeline: Pipeline, project: Project) -> dict[str, str]:
    """Returns the text of each file but `runyard.yaml`, by its path. `@OUTSIDE@` stands for the folder outside Runyard."""
    templates = {
        "README.md": "Edit $readme_note\n",
        project.module_path: scripts.FEATURES,
        "train.py": scripts.TRAIN,
        "serve.py": scripts.PUBLISH if pipeline.publishes else scripts.SERVE,
    }
    if pipeline.is_from_init:
        templates["runyard_eval.py"] = scripts.RUNYARD_EVAL
    elif pipeline.evaluation == "two-scripts":
        templates.update({"metrics.py": scripts.HELPER, "predict.py": scripts.PREDICT, "score.py": scripts.SCORE})
    else:
        ask = scripts.ASK_SERVER if pipeline.evaluation == "server" else scripts.PREDICT
        templates.update({"metrics.py": scripts.HELPER, "score.py": ask + scripts.SCORE})
    if pipeline.prepares_test:
        templates["prepare.py"] = scripts.PREPARE
    if pipeline.has_second_gate:
        templates["safety.py"] = scripts.SAFETY

    values = {**asdict(project), **asdict(project.test)}
    files = {path: Template(text).substitute(values) for path, text in templates.items()}
    if pipeline.has_nightly_reader:
        files["nightly.runyard.yaml"] = _NIGHTLY
    return files


INIT_COMMAND = (
    "runyard init --from-run trial-1 --name churn --model out --serve 'exec python3 -BS serve.py'"
    f" --test-data test.csv --id id --label label --metric accuracy --bound 0.05 --margin {MARGIN_POINTS}pt"
)

_NIGHTLY = """\
version: 3
name: nightly
stages:
  score:
    cache: false
    resources: { cpu: 0.1 }
    inputs: { model: "model://churn@champion" }
    run: cat "$RUNYARD_INPUT_MODEL/weights" >@OUTSIDE@/scored-with
"""
