"""The requests that compare.py sends to both servers."""

import json
import re

FILES = "mlflow-artifacts/artifacts"
UNKNOWN = "0" * 32

# The intended differences, as patterns of a call and of a field of its response.
INTENDED = [
    # A new run has empty outputs here too, as it has in `runs/get`.
    ("runs/create", r"run\.outputs$"),
    # Runyard records who registered a version.
    ("model-versions|registered-models", r"\.user_id$"),
    # A stage is an alias, and a version has its aliases in lists too.
    ("transition-stage|get-latest-versions|/search|registered-models/get ", r"\.aliases$"),
    # A version has its own copy of the files.
    ("get-download-uri", r"\.artifact_uri$"),
]


def is_intended(call, field):
    return any(re.search(one, call) and re.search(other, field) for one, other in INTENDED)


def pairs(**values):
    return [{"key": key, "value": value} for key, value in values.items()]


def point(key, value, step=0, **more):
    return {"key": key, "value": value, "timestamp": 1000 + step, "step": step, **more}


def experiments(call):
    call("GET", "experiments/get", experiment_id="0")
    call("GET", "experiments/get-by-name", experiment_name="digits")
    call("POST", "experiments/create", name="digits", tags=pairs(team="vision"))
    call("POST", "experiments/create", name="digits")
    call("POST", "experiments/create")
    call("POST", "experiments/create", name="old")
    call("POST", "experiments/update", experiment_id="2", new_name="Older")
    call("POST", "experiments/update", experiment_id="2", new_name="digits")
    call("POST", "experiments/set-experiment-tag", experiment_id="2", key="a", value="1")
    call("POST", "experiments/set-experiment-tag", experiment_id="2", key="b", value="2")
    call("POST", "experiments/delete-experiment-tag", experiment_id="2", key="b")
    call("POST", "experiments/delete-experiment-tag", experiment_id="2", key="b")
    call("GET", "experiments/get", experiment_id="99")
    call("POST", "experiments/delete", experiment_id="2")
    call("GET", "experiments/get-by-name", experiment_name="Older")
    call("POST", "runs/create", experiment_id="2")
    for view in ["ACTIVE_ONLY", "DELETED_ONLY", "ALL"]:
        call("POST", "experiments/search", max_results=10, view_type=view)
    call("POST", "experiments/restore", experiment_id="2")
    for text in ["name ILIKE 'old%'", "tags.team = 'vision'", "creation_time >= 0", "size > 1"]:
        call("POST", "experiments/search", max_results=10, view_type="ALL", filter=text)
    query = {"max_results": 2, "view_type": "ALL", "order_by": ["name DESC"]}
    token = call("POST", "experiments/search", **query)["next_page_token"]
    call("POST", "experiments/search", **query, page_token=token)


def create_run(call, name, start_time, **more):
    fields = {"experiment_id": "1", "user_id": "ada", "run_name": name, "start_time": start_time}
    return call.name(name, call("POST", "runs/create", **fields, **more)["run"]["info"]["run_id"])


def runs(call):
    run = create_run(call, "first", 10, tags=pairs(kind="a"))
    call("GET", "runs/get", run_id=run)
    call("GET", "runs/get", run_id=UNKNOWN)
    call("POST", "runs/create", experiment_id="99")
    for value in ["0.1", "0.1", "0.2"]:
        call("POST", "runs/log-parameter", run_id=run, key="lr", value=value)
    call("POST", "runs/log-parameter", run_id=run, key="../x", value="1")
    for step, value in [(0, 3), (2, 0.1 + 0.2), (2, 0.1 + 0.2), (1, 2.5)]:
        call("POST", "runs/log-metric", run_id=run, **point("loss", value, step))
    call("POST", "runs/log-metric", run_id=run, key="loss", timestamp=1)
    call("POST", "runs/log-metric", run_id=run, **point("no*star", 1))
    metrics = [point("val/acc", 0.5), point("broken", "NaN"), point("early", 1e-300, -1)]
    batch = {"metrics": metrics, "params": pairs(size="", depth="3"), "tags": pairs(t="1", u="2")}
    call("POST", "runs/log-batch", run_id=run, **batch)
    call("POST", "runs/log-batch", run_id=run, metrics=[point("m", 1, n) for n in range(1001)])
    call("POST", "runs/log-batch", run_id=run, params=pairs(twice="1") + pairs(twice="2"))
    call("POST", "runs/set-tag", run_id=run, key="t", value="changed")
    call("POST", "runs/delete-tag", run_id=run, key="u")
    call("POST", "runs/delete-tag", run_id=run, key="u")
    dataset = {"name": "d", "digest": "abc", "source_type": "code", "source": "{}", "schema": "s"}
    datasets = [{"dataset": dataset, "tags": pairs(**{"mlflow.data.context": "train"})}]
    call("POST", "runs/log-inputs", run_id=run, datasets=datasets)
    call("POST", "runs/log-inputs", run_id=run, datasets=datasets)
    call("POST", "runs/update", run_id=run, status="FINISHED", end_time=20, run_name="renamed")
    call("GET", "runs/get", run_id=run)
    query = {"run_id": run, "metric_key": "loss"}
    call("GET", "metrics/get-history", **query)
    token = call("GET", "metrics/get-history", **query, max_results=2)["next_page_token"]
    call("GET", "metrics/get-history", **query, max_results=2, page_token=token)
    call("GET", "metrics/get-history", run_id=run, metric_key="unknown")

    second = create_run(call, "second", 11)
    call("POST", "runs/set-tag", run_id=second, key="mlflow.runName", value="by tag")
    call("POST", "runs/log-batch", run_id=second, metrics=[point("loss", 5)], params=pairs(lr="1"))
    third = create_run(call, "third", 12)
    call("POST", "runs/delete", run_id=third)
    call("POST", "runs/set-tag", run_id=third, key="a", value="b")
    for view in ["ACTIVE_ONLY", "DELETED_ONLY", "ALL"]:
        call("POST", "runs/search", experiment_ids=["1"], run_view_type=view)
    call("POST", "runs/restore", run_id=third)
    for text in [
        "metrics.loss < 1",
        "params.lr != '0.1' AND metrics.`loss` >= 5",
        "tags.kind LIKE 'a%'",
        "attributes.status = 'RUNNING' and start_time > 11",
        f"run_id IN ('{third}', '{run}')",
        "datasets.name = 'd'",
        "metrics.loss > 'x'",
        "params.lr = '1' OR params.lr = '2'",
    ]:
        call("POST", "runs/search", experiment_ids=["1"], filter=text)
    for order in ["metrics.loss", "metrics.loss DESC", "params.lr DESC", "run_name", "size"]:
        call("POST", "runs/search", experiment_ids=["0", "1"], order_by=[order])
    call("POST", "runs/search")
    token = call("POST", "runs/search", experiment_ids=["1"], max_results=2)["next_page_token"]
    call("POST", "runs/search", experiment_ids=["1"], max_results=2, page_token=token)
    call("POST", "runs/search", experiment_ids=["1"], max_results=50001)
    return run, third


def artifacts(call, run):
    root = f"1/{run}/artifacts"
    for path, content in [("model/MLmodel", b"flavors: {}\n"), ("a%20b.txt", b"x"), ("d/e/0", b"")]:
        call("PUT", f"{FILES}/{root}/{path}", content)
    for name in ["twice%2520encoded", "fold%231"]:
        call("PUT", f"{FILES}/{root}/{name}", b"x")
    call("GET", f"{FILES}/{root}/a%20b.txt")
    call("GET", f"{FILES}/{root}/missing")
    for path in ["", "d", "d/e", "missing", "a b.txt", "../x"]:
        call("GET", FILES, path=f"{root}/{path}")
        call("GET", "artifacts/list", run_id=run, **({"path": path} if path else {}))
    call("DELETE", f"{FILES}/{root}/d")
    call("GET", FILES, path=root)


def logged_models(call, run, other_run):
    def create(name, **more):
        made = call("POST", "logged-models", experiment_id="1", name=name, **more)
        return call.name(name, made["model"]["info"]["model_id"])

    model = create("net", source_run_id=run, model_type="t", params=pairs(p="1"), tags=pairs(a="1"))
    other = create("bare")
    call("POST", "logged-models", experiment_id="1", name="no/slash")
    call("PUT", f"{FILES}/1/models/{model}/artifacts/MLmodel", b"flavors: {other: {}}\n")
    call("GET", f"logged-models/{model}/artifacts/directories")
    call("POST", f"logged-models/{model}/params", model_id=model, params=pairs(q="2"))
    call("PATCH", f"logged-models/{model}/tags", tags=pairs(b="2", c="3"))
    call("DELETE", f"logged-models/{model}/tags/c")
    call("DELETE", f"logged-models/{model}/tags/c")
    on_dataset = {"dataset_name": "d", "dataset_digest": "abc"}
    call("POST", "runs/log-metric", run_id=run, **point("f1", 0.7, model_id=model, **on_dataset))
    call("POST", "runs/log-batch", run_id=run, metrics=[point("f1", 0.9, 1, model_id=other)])
    call("POST", "runs/outputs", run_id=run, models=[{"model_id": model, "step": 3}])
    call("POST", "runs/log-inputs", run_id=run, models=[{"model_id": other}])
    call("PATCH", f"logged-models/{model}", model_id=model, status="LOGGED_MODEL_READY")
    call("GET", "runs/get", run_id=run)
    for query in [
        {},
        {"filter": "metrics.f1 > 0.8"},
        {"filter": f"source_run_id = '{run}' AND name IN ('net') AND status = 'READY'"},
        {"filter": "params.q = '2' AND tags.b LIKE '%'"},
        {"filter": "size = 1"},
        {"datasets": [on_dataset]},
        {"order_by": [{"field_name": "metrics.f1", "ascending": True}]},
        {"order_by": [{"field_name": "name", "ascending": False}], "max_results": 1},
    ]:
        call("POST", "logged-models/search", experiment_ids=["1"], **query)
    call("DELETE", f"logged-models/{other}")
    call("GET", f"logged-models/{other}")
    call("GET", f"logged-models/{other}", allow_deleted="true")

    flavors = {"python_function": {"loader_module": "x", "config": {"large": 1}}}
    info = {"run_id": other_run, "artifact_path": "m", "flavors": flavors, "utc_time_created": "t"}
    for text in [json.dumps({**info, "model_uuid": uuid}) for uuid in "uv"] + ["{}", "{"]:
        call("POST", "runs/log-model", run_id=other_run, model_json=text)
    for tag in call("GET", "runs/get", run_id=other_run)["run"]["data"]["tags"]:
        if tag["key"] == "mlflow.log-model.history":
            tag["value"] = json.loads(tag["value"])
    return model


def registry(call, run, model):
    name = {"name": "digits"}
    call("GET", "registered-models/get", **name)
    call("POST", "registered-models/create", **name, description="d", tags=pairs(a="1"))
    call("POST", "registered-models/create", **name)
    source = f"mlflow-artifacts:/1/{run}/artifacts/model"
    call("POST", "model-versions/create", **name, source=source, run_id=run, tags=pairs(v="1"))
    call("POST", "model-versions/create", **name, source=f"models:/{model}", model_id=model)
    call("POST", "model-versions/create", name="unknown", source=source, run_id=run)
    call("PATCH", "registered-models/update", **name, description="changed")
    call("POST", "registered-models/set-tag", **name, key="b", value="2")
    call("DELETE", "registered-models/delete-tag", **name, key="a")
    call("PATCH", "model-versions/update", **name, version="1", description="first")
    call("POST", "model-versions/set-tag", **name, version="1", key="w", value="2")
    call("DELETE", "model-versions/delete-tag", **name, version="1", key="v")
    call("POST", "registered-models/alias", **name, alias="champion", version="1")
    call("GET", "registered-models/alias", **name, alias="champion")
    call("GET", "registered-models/alias", **name, alias="unknown")
    call("GET", "model-versions/get", **name, version="2")
    call("GET", "model-versions/get", **name, version="9")
    call("GET", "model-versions/get-download-uri", **name, version="1")
    stage = {"stage": "Staging", "archive_existing_versions": False}
    call("POST", "model-versions/transition-stage", **name, version="2", **stage)
    call("POST", "registered-models/get-latest-versions", **name, stages=["Staging"])
    call("GET", "registered-models/get", **name)
    call("GET", "registered-models/search", filter="tag.`mlflow.prompt.is_prompt` != 'true'")
    call("GET", "registered-models/search", filter="name LIKE 'x%'")
    call("GET", "model-versions/search", filter="name = 'digits'", order_by="version_number")
    call("GET", "model-versions/search", filter=f"run_id = '{run}'", order_by="version_number")
    call("DELETE", "registered-models/alias", **name, alias="champion")
    call("GET", "model-versions/get", **name, version="1")


def make_all(call):
    experiments(call)
    run, other_run = runs(call)
    artifacts(call, run)
    registry(call, run, logged_models(call, run, other_run))
