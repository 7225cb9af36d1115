"""The toy project: what a commit holds, and the files that it is written as."""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass
from string import Template

from . import scripts
from .pipelines import (
    FIRST_REGION,
    MARGIN_POINTS,
    SECOND_REGION,
    STAGE_BY_DEPLOYMENT,
    STAGING,
    Pipeline,
)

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
    layout: int = 1  # Weights lose 20 points with feature code of another layout.
    bonus: int = 0  # The feature code's effect.
    offset: int = 0  # The server's effect.
    module: str = "features"
    features_note: int = 0
    server_note: int = 0
    readme_note: int = 0
    from_run: str = ""  # The ad hoc run that the training names.
    test: Test = Test()

    @property
    def weights(self) -> str:
        return f"{self.skill} {self.layout} {self.test.encoding} {self.training}"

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


def render_files(pipeline: Pipeline, project: Project, written_by_init: str) -> dict[str, str]:
    """Returns each file's text by its path. `@OUTSIDE@` stands for the folder outside Runyard."""
    templates = {
        "README.md": "Edit $readme_note\n",
        _module_path(project): scripts.FEATURES,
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

    values = {**asdict(project), **asdict(project.test)}
    files = {path: Template(text).substitute(values) for path, text in templates.items()}
    if not pipeline.is_from_init:
        files["runyard.yaml"] = _render_pipeline(pipeline, project)
    elif written_by_init:
        files["runyard.yaml"] = _extend_pipeline(pipeline, project, written_by_init)
    if pipeline.has_nightly_reader:
        files["nightly.runyard.yaml"] = _NIGHTLY
    return files


INIT_COMMAND = (
    "runyard init --from-run trial-1 --name churn --model out --serve 'exec python3 -BS serve.py'"
    f" --test-data test.csv --id id --label label --metric accuracy --bound 0.05 --margin {MARGIN_POINTS}pt"
)

_RESOURCES = "resources: { cpu: 0.1, memory: 64MB }"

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


def _module_path(project: Project) -> str:
    return project.module.replace(".", "/") + ".py"


def _render_pipeline(pipeline: Pipeline, project: Project) -> str:
    module = _module_path(project)
    raw_data = f'"file:data{project.test.edition}"'
    pull_requests = ", pull_request: { checkout: merge }" if pipeline.has_pull_requests else ""
    lines = [
        "version: 3",
        "name: churn",
        f"triggers: {{ push: {{ branches: [main] }}{pull_requests} }}",
        f'defaults: {{ {_RESOURCES}, env: {{ OUTSIDE: "@OUTSIDE@" }} }}',
    ]
    if pipeline.judges_experiments:
        lines.append("experiments: judge")
    params = ["day: undated"] if pipeline.has_days else []
    if pipeline.has_judge:
        params.append(f"judge: {{ type: int, default: {project.test.judge} }}")
    if params:
        lines.append(f"params: {{ {', '.join(params)} }}")

    lines.append("stages:")
    if pipeline.prepares_test:
        lines += ["  prepare:", "    run: python3 -BS prepare.py", "    code: [prepare.py]", f"    inputs: {{ raw: {raw_data} }}"]
        lines.append("    outputs: { train: train, test: test }")
    day = " $RUNYARD_PARAM_DAY" if pipeline.has_days else ""
    lines += ["  train:", f"    run: python3 -BS train.py{day}", f"    code: [train.py, {module}]"]
    if pipeline.prepares_test:
        lines.append("    inputs: { data: prepare.train }")
    if project.from_run:
        lines.append(f"    from-run: {project.from_run}")
    lines.append("    outputs: { model: { path: out, type: model } }")

    lines += _evaluation_stage(pipeline, module, "prepare.test" if pipeline.prepares_test else raw_data)
    lines += _gate_stage(pipeline)
    how = "publish" if pipeline.publishes else "run"
    serve = [f"    code: [serve.py, {module}]", "    deploy:", "      model: churn@champion", f"      {how}: exec python3 -BS serve.py"]
    lines += _deploy_stages(pipeline, serve)
    return "\n".join(lines) + "\n"


def _extend_pipeline(pipeline: Pipeline, project: Project, written_by_init: str) -> str:
    """Returns the pipeline that `init` wrote, with requests that fit a small machine, and the team's deployments."""
    start, _, serve = written_by_init.partition("\n  serve:\n")
    start = start.replace("\ndefaults:\n", f"\ndefaults:\n  {_RESOURCES}\n")
    if project.from_run:
        start = start.replace("from-run: trial-1", f"from-run: {project.from_run}")
    common = [line for line in serve.splitlines() if not re.match(r" *(needs|name|tier):", line)]
    return "\n".join([start, *_deploy_stages(pipeline, common)]) + "\n"


def _evaluation_stage(pipeline: Pipeline, module: str, data: str) -> list[str]:
    judge = ', judge: "model://judge@${{ params.judge }}"' if pipeline.has_judge else ""
    lines = ["  eval:", "    evaluates: { model: train.model }", f"    inputs: {{ data: {data}{judge} }}", "    results: rows.csv"]
    if pipeline.evaluation == "server":
        return [*lines, "    server: serve", "    code: [score.py, metrics.py]", "    run: python3 -BS score.py"]

    files = "score.py, metrics.py" if pipeline.lists_helper else "score.py"
    params = ", params: [judge]" if pipeline.has_judge else ""
    lines.append(f"    test: {{ inputs: [data], files: [{files}]{params} }}")
    if pipeline.evaluation == "one-script":
        return [*lines, f"    code: [score.py, metrics.py, {module}]", "    run: python3 -BS score.py"]
    return [*lines, f"    code: [predict.py, score.py, metrics.py, {module}]", "    run: python3 -BS predict.py && python3 -BS score.py"]


def _gate_stage(pipeline: Pipeline) -> list[str]:
    stored = ", stored: allow" if pipeline.uses_stored_results else ""
    anchor = f", anchor: {{ margin: {MARGIN_POINTS + 1}pt }}" if pipeline.has_anchor else ""
    lines = [
        "  gate:",
        "    gate:",
        "      results: eval",
        f"      against: {{ model: churn@champion, if-none: absolute{stored}{anchor} }}",
        f"      checks: {{ accuracy: {{ metric: correct, min: 0.05, margin: {MARGIN_POINTS}pt }} }}",
        "      promote: { model: train.model, to: churn@champion }",
    ]
    if pipeline.inconclusive != "block":
        lines.append(f"      inconclusive: {pipeline.inconclusive}")
    return lines


def _deploy_stages(pipeline: Pipeline, common: list[str]) -> list[str]:
    """`common` has the lines that all deploy stages share, and ends with the keys under `deploy:`."""
    before_production = "staging" if pipeline.has_staging else "gate"
    needs = {STAGING: "gate", FIRST_REGION: before_production, SECOND_REGION: "serve" if pipeline.regions == "in turn" else before_production}

    lines = []
    for name in pipeline.deployments:
        lines += [f"  {STAGE_BY_DEPLOYMENT[name]}:", f"    needs: {needs[name]}"]
        if name in pipeline.approved_deployments:
            lines.append("    approval: operator")
        lines += [*common, *(f"      {line}" for line in _deploy_keys(pipeline, name))]

    if pipeline.has_dependent:
        lines += ["  dependent:", "    needs: serve", "    code: [metrics.py]", '    inputs: { upstream: "model://churn@champion" }']
        lines.append("""    deploy: { name: dependent, model: judge@1, publish: 'cat "$RUNYARD_INPUT_UPSTREAM/weights" >"$OUTSIDE/upstream"' }""")
    return lines


def _deploy_keys(pipeline: Pipeline, name: str) -> list[str]:
    keys = [f"name: {name}"]
    if not pipeline.publishes:
        # Without a warm revision, a rollback has to start its target, which can fail.
        keys += ["drain: 1s", "keep-warm: 0s"]
    if name == STAGING:
        return keys + ["tier: staging"] * pipeline.names_staging
    if pipeline.has_canary:
        keys.append("rollout: { steps: [{ weight: 50%, approval: operator }], hold: 0s }")
    return keys + ["tier: production"] * pipeline.names_production
