"""Builds the toy project's `runyard.yaml`."""

from __future__ import annotations

from copy import deepcopy

from .document import Document, parse, render
from .pipelines import (
    ANCHOR_POINTS,
    CHAMPION,
    FIRST_REGION,
    MARGIN_POINTS,
    SECOND_GATE,
    SECOND_REGION,
    STAGE_BY_DEPLOYMENT,
    STAGING,
    Pipeline,
)
from .toy import Project

_MODEL = "train.model"


def render_pipeline(pipeline: Pipeline, project: Project, written_by_init: str) -> str:
    document = build_pipeline(pipeline, project, written_by_init)
    if project.slip:
        project.slip.apply(document)
    _fit_small_machine(document)
    return render(document)


def build_pipeline(pipeline: Pipeline, project: Project, written_by_init: str) -> Document:
    """Returns the file as the team means it: without a slip, and without the keys that only the checker needs."""
    document = parse(written_by_init) if pipeline.is_from_init else _write_by_hand(pipeline, project)
    stages = document["stages"]
    if project.from_run:
        stages["train"]["from-run"] = project.from_run
    if pipeline.has_second_gate:
        _add_second_gate(stages)
    _add_deployments(pipeline, stages)
    if pipeline.is_shortest:
        _remove_defaults(pipeline, document)
    return document


def _write_by_hand(pipeline: Pipeline, project: Project) -> Document:
    document: Document = {"version": "3", "name": "churn", "triggers": {"push": {"branches": ["main"]}}}
    if pipeline.has_pull_requests:
        document["triggers"]["pull_request"] = {"checkout": "merge"}
    if pipeline.judges_experiments or pipeline.has_safe_defaults:
        document["experiments"] = "judge" if pipeline.judges_experiments else "release"
    if pipeline.has_days:
        document["params"] = {"day": "undated"}
    if pipeline.has_judge:
        document.setdefault("params", {})["judge"] = {"type": "int", "default": project.test.judge}

    stages = document["stages"] = {}
    data = f'"file:data{project.test.edition}"'
    day = " $RUNYARD_PARAM_DAY" if pipeline.has_days else ""
    train = {"run": f"python3 -BS train.py{day}", "code": ["train.py", project.module_path], "outputs": {"model": {"path": "out", "type": "model"}}}
    if pipeline.prepares_test:
        outputs = {"train": "train", "test": "test"}
        stages["prepare"] = {"run": "python3 -BS prepare.py", "code": ["prepare.py"], "inputs": {"raw": data}, "outputs": outputs}
        train["inputs"], data = {"data": "prepare.train"}, "prepare.test"

    deploy = {"model": CHAMPION, "publish" if pipeline.publishes else "run": "exec python3 -BS serve.py"}
    stages["train"] = train
    stages["eval"] = _evaluation_stage(pipeline, project.module_path, data)
    stages["gate"] = {"gate": _gate(pipeline)}
    stages["serve"] = {"needs": "gate", "code": ["serve.py", project.module_path], "deploy": deploy}
    return document


def _evaluation_stage(pipeline: Pipeline, module: str, data: str) -> Document:
    stage: Document = {"evaluates": {"model": _MODEL}, "inputs": {"data": data}, "results": "rows.csv"}
    if pipeline.has_judge:
        stage["inputs"]["judge"] = '"model://judge@${{ params.judge }}"'
    if pipeline.evaluation == "server":
        return {**stage, "server": "serve", "code": ["score.py", "metrics.py"], "run": "python3 -BS score.py"}

    stage["test"] = {"inputs": ["data"], "files": ["score.py"] + ["metrics.py"] * pipeline.lists_helper}
    if pipeline.has_judge:
        stage["test"]["params"] = ["judge"]
    if pipeline.evaluation == "one-script":
        return {**stage, "code": ["score.py", "metrics.py", module], "run": "python3 -BS score.py"}
    return {**stage, "code": ["predict.py", "score.py", "metrics.py", module], "run": "python3 -BS predict.py && python3 -BS score.py"}


def _gate(pipeline: Pipeline) -> Document:
    against: Document = {"model": CHAMPION, "if-none": "absolute"}
    if pipeline.uses_stored_results:
        against["stored"] = "allow"
    if pipeline.has_anchor or pipeline.has_safe_defaults:
        against["anchor"] = {"margin": f"{ANCHOR_POINTS}pt"} if pipeline.has_anchor else "none"
    return {
        "results": "eval",
        "against": against,
        "checks": {"correct": {"metric": "correct", "min": "0.05", "margin": f"{MARGIN_POINTS}pt"}},
        "promote": {"model": _MODEL, "to": CHAMPION},
        "inconclusive": pipeline.inconclusive,
    }


def _add_second_gate(stages: Document) -> None:
    """Its metric is the team's own, and lower values are better."""
    stages["eval-safety"] = {"evaluates": {"model": _MODEL}, "code": ["safety.py"], "run": "python3 -BS safety.py", "results": "rows.csv"}
    checks = {"floor": {"metric": "correct", "min": "0.05"}, "regret": {"metric": "regret", "goal": "min", "margin": "5"}}
    stages[SECOND_GATE] = {"gate": {"results": "eval-safety", "against": {"model": CHAMPION, "if-none": "absolute"}, "checks": checks}}
    stages["gate"]["needs"] = SECOND_GATE
    stages["gate"]["gate"]["results"] = "eval"


def _add_deployments(pipeline: Pipeline, stages: Document) -> None:
    """Replaces the stage `serve` with a copy for each deployment."""
    original = stages.pop("serve")
    for name in pipeline.deployments:
        stage = stages[STAGE_BY_DEPLOYMENT[name]] = deepcopy(original)
        deploy = stage["deploy"]
        deploy["name"] = name
        if name == SECOND_REGION and pipeline.regions == "in turn":
            stage["needs"] = STAGE_BY_DEPLOYMENT[FIRST_REGION]
        elif name != STAGING and pipeline.has_staging:
            stage["needs"] = STAGE_BY_DEPLOYMENT[STAGING]
        if name in pipeline.approved_deployments:
            stage["approval"] = "operator"
        if pipeline.has_canary and name != STAGING:
            deploy["rollout"] = {"steps": [{"weight": "50%", "approval": "operator"}], "hold": "0s"}

        if pipeline.names_staging if name == STAGING else pipeline.names_production:
            deploy["tier"] = "staging" if name == STAGING else "production"
        elif len(pipeline.deployments) > 1:
            deploy.pop("tier", None)

    if pipeline.has_dependent:
        deploy = {"name": "dependent", "model": "judge@1", "publish": 'cat "$RUNYARD_INPUT_UPSTREAM/weights" >@OUTSIDE@/upstream'}
        stages["dependent"] = {"needs": "serve", "code": ["metrics.py"], "inputs": {"upstream": f'"model://{CHAMPION}"'}, "deploy": deploy}


def _remove_defaults(pipeline: Pipeline, document: Document) -> None:
    """Removes each key that has its default, or only one possible value."""
    stages = document["stages"]
    document.pop("experiments", None)
    if "pull_request" in document["triggers"]:
        document["triggers"]["pull_request"] = {}
    if pipeline.has_second_gate:
        del stages[SECOND_GATE]["gate"]["against"]
    if pipeline.is_from_init:
        stages["eval"].pop("run", None)

    for stage in stages.values():
        if stage.get("needs") in ("gate", SECOND_GATE):
            del stage["needs"]
        for name, check in stage.get("gate", {}).get("checks", {}).items():
            if check.get("metric") == name:
                del check["metric"]
    # Only a stage that another region follows has to say that it is production.
    for name in pipeline.production[pipeline.regions == "in turn" :]:
        stages[STAGE_BY_DEPLOYMENT[name]]["deploy"].pop("tier", None)

    gate = stages["gate"]["gate"]
    gate.pop("inconclusive", None)
    gate.pop("against", None)
    gate["promote"] = {"to": CHAMPION}
    if not pipeline.has_second_gate:
        gate.pop("results", None)


def _fit_small_machine(document: Document) -> None:
    document.setdefault("defaults", {})["resources"] = {"cpu": "0.1", "memory": "64MB"}
    for stage in document.get("stages", {}).values():
        if "run" in stage.get("deploy", {}):
            # Without a warm revision, a rollback has to start its target, which can fail.
            stage["deploy"].update({"drain": "1s", "keep-warm": "0s"})
