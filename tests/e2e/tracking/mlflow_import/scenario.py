"""Imports from a real `mlflow server`, interrupts that after each write, and compares both sides.

Prints the output of the last import.
"""

import base64
import http.client
import http.server
import json
import math
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import import_mlflow
import mlflow
from import_mlflow import SOURCE_TAG, Importer, RunyardClient, versions_of
from mlflow.entities import Dataset, DatasetInput, Metric, Param, ViewType
from sklearn.dummy import DummyClassifier

SOURCE_LOGIN = "Basic " + base64.b64encode(b"ada:source-secret").decode()
MODEL = "Iris Forest"


class SourceProxy(http.server.BaseHTTPRequestHandler):
    """Forwards to the source, and records the credentials. For a file in `hooks`, it calls the hook and refuses, once."""

    port = 0
    logins: ClassVar[set[str | None]] = set()
    hooks: ClassVar[dict[str, Callable[[], object]]] = {}

    def forward(self) -> None:
        self.logins.add(self.headers["Authorization"])
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        if hook := self.hooks.pop(self.path.rpartition("/")[2], None):
            hook()
            return self.send_error(403)
        upstream = http.client.HTTPConnection("127.0.0.1", self.port)
        upstream.request(self.command, self.path, body, {"Content-Type": self.headers["Content-Type"] or ""})
        response = upstream.getresponse()
        content = response.read()
        self.send_response(response.status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = forward

    def log_message(self, *args: Any) -> None:
        pass


class Interruption(BaseException):
    pass


class InterruptingClient:
    """Raises after each write that it has not seen before, as if its response was lost."""

    def __init__(self, client: RunyardClient) -> None:
        self.client = client
        self.seen: set[str] = set()

    def __getattr__(self, method: str) -> Callable[..., Any]:
        def call(*args: Any, **options: Any) -> Any:
            result = getattr(self.client, method)(*args, **options)
            if method.startswith(("get_", "search_")):
                return result
            is_upload = method.endswith("_artifacts")
            content = [args[0], sorted(file.name for file in Path(args[1]).rglob("*"))] if is_upload else [args, options]
            write = f"{method} {json.dumps(content, default=vars)}"
            if write not in self.seen:
                self.seen.add(write)
                raise Interruption
            return result

        return call


def start_source() -> "subprocess.Popen[bytes]":
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        SourceProxy.port = probe.getsockname()[1]
    command = [sys.executable, "-m", "mlflow", "server", "--host", "127.0.0.1", "--port", str(SourceProxy.port)]
    command += ["--workers", "1", "--backend-store-uri", "sqlite:///source.db"]
    env = {**os.environ, "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false"}
    with open("source.log", "w") as log:
        process = subprocess.Popen(command, env=env, stdout=log, stderr=log, start_new_session=True)
    while process.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", SourceProxy.port)) == 0:
                return process
        time.sleep(0.2)
    raise SystemExit("the MLflow server did not start; see source.log")


def fill_source(source: Any) -> str:
    """Logs a history, and returns the ID of its unfinished run."""
    experiment = source.create_experiment("iris", tags={"team": "vision"})
    parent = source.create_run("0", 1000, {"note": "größer"}, "sweep").info.run_id
    source.log_batch(parent, params=[Param(f"p{index}", str(index)) for index in range(120)])
    source.log_text(parent, "plot", "plots/a b.txt")
    source.log_text(parent, "old weights", "old/weights.bin")
    source.set_terminated(parent, "FAILED", 9000)

    child = source.create_run(experiment, 500, {"mlflow.parentRunId": parent}, "trial").info.run_id
    curve = [Metric("loss", 1 / (step + 1), 2000 + step, step) for step in range(2100)]
    source.log_batch(child, [*curve, Metric("loss", math.nan, 5000, 7)])
    source.log_inputs(child, [DatasetInput(Dataset("iris", "abc", "local", "{}"))])
    with mlflow.start_run(child):
        model = DummyClassifier().fit([[0]], [7])
        logged = mlflow.sklearn.log_model(model, name="forest", pip_requirements=[], params={"depth": 3})
        mlflow.log_metric("accuracy", 0.9, model_id=logged.model_id)
    source.delete_run(source.create_run(experiment, run_name="deleted").info.run_id)

    # Version 1 is deleted, and 4 has the files of 3. So the copies of 2, 3, 4 and 5 are 1, 2, 2 and 3.
    source.create_registered_model(MODEL, {"task": "species"}, "Sorts flowers")
    old, new = (f"runs:/{parent}/old", parent, None), (logged.model_uri, child, logged.model_id)
    for uri, run_id, model_id in [old, old, new, new, old]:
        source.create_model_version(MODEL, uri, run_id, {"checked": "yes"}, description="A forest", model_id=model_id)
    source.delete_model_version(MODEL, "1")
    source.set_registered_model_alias(MODEL, "champion", "4")
    return str(source.create_run(experiment, 3000, run_name="unfinished").info.run_id)


def read_files(folder: str) -> dict[str, bytes]:
    files = (file for file in Path(folder).rglob("*") if file.is_file())
    return {str(file.relative_to(folder)): file.read_bytes() for file in files}


def describe(client: Any) -> list[str]:
    """Returns what must be equal on both sides."""
    lines = []
    for experiment in client.search_experiments(filter_string=f"name != '{import_mlflow.VERSIONS_EXPERIMENT}'"):
        lines.append(repr((experiment.name, sorted(experiment.tags.items()))))
        for run in client.search_runs([experiment.experiment_id]):
            run = client.get_run(run.info.run_id)
            info, tags = run.info, {key: value for key, value in run.data.tags.items() if not key.startswith("imported.")}
            if parent := tags.get("mlflow.parentRunId"):
                tags["mlflow.parentRunId"] = client.get_run(parent).info.run_name
            tags.setdefault("mlflow.user", info.user_id)
            points = [point for key in run.data.metrics for point in client.get_metric_history(info.run_id, key)]
            curves = sorted(repr((it.key, it.step, it.timestamp, it.value)) for it in points)
            files = sorted(read_files(client.download_artifacts(info.run_id, "")).items())
            links = [it.dataset.name for it in run.inputs.dataset_inputs]
            links += [client.get_logged_model(it.model_id).name for it in run.outputs.model_outputs]
            values = (sorted(tags.items()), sorted(run.data.params.items()), links, files, curves)
            lines.append(repr((experiment.name, info.run_name, info.status, info.start_time, info.end_time, values)))
        for model in client.search_logged_models([experiment.experiment_id]):
            names = sorted(it.path for it in client.list_logged_model_artifacts(model.model_id))
            metrics = sorted((it.key, it.value) for it in model.metrics)
            lines.append(repr((model.name, client.get_run(model.source_run_id).info.run_name, model.status, model.params, metrics, names)))
    return sorted(lines)


def assert_equal_sides(source: Any, runyard: Any) -> None:
    for original, copy in zip(describe(source), describe(runyard), strict=True):
        assert original == copy, f"{original[:3000]}\n{copy[:3000]}"


def check(uri: str, token: str, ca: str, runyard_env: dict[str, str]) -> None:
    source, runyard = mlflow.MlflowClient(), RunyardClient(uri, token, ca)
    unfinished = fill_source(source)
    command = [sys.executable, import_mlflow.__file__, uri, "--ca", ca]
    env = {**os.environ, "RUNYARD_MLFLOW_TOKEN": token}
    run_import = partial(subprocess.run, env=env, capture_output=True, text=True)

    interrupting = InterruptingClient(runyard)
    while True:
        try:
            importer = Importer(source, interrupting)
            importer.copy_all({})
            break
        except Interruption:
            pass
    assert not importer.failures and len(interrupting.seen) > 30, (importer.failures, interrupting.seen)
    assert_equal_sides(source, runyard)

    # The source moves on. One import is killed, and the next is refused a file.
    source.log_metric(unfinished, "loss", 0.5)
    source.log_text(unfinished, "late", "late.txt")
    source.set_terminated(unfinished, "KILLED", 4000)
    SourceProxy.hooks["late.txt"] = lambda: killed.kill()
    killed = subprocess.Popen(command, env=env)
    assert killed.wait() == -signal.SIGKILL
    SourceProxy.hooks["late.txt"] = lambda: None
    refused = run_import(command)
    assert refused.returncode == 1 and "late.txt" in refused.stderr, refused
    complete = run_import(command)
    assert complete.returncode == 0 and complete.stderr.count("copying") == 1, complete
    assert_equal_sides(source, runyard)

    model, versions = runyard.get_registered_model(MODEL), versions_of(runyard, MODEL)
    assert (model.description, model.tags, model.aliases) == ("Sorts flowers", {"task": "species"}, {}), model
    found = [(runyard.get_run(it.run_id).info.run_name, it.description, it.tags["checked"]) for it in versions]
    assert found == [(name, "A forest", "yes") for name in ["sweep", "trial", "sweep"]], found
    holders = runyard.get_experiment_by_name(import_mlflow.VERSIONS_EXPERIMENT).experiment_id
    assert len(runyard.search_runs([holders], f"tags.`{SOURCE_TAG}` != ''", ViewType.ALL)) == 4

    # The client links this metric to the model that the MLmodel file names.
    use = f"import mlflow; mlflow.log_metric('x', mlflow.pyfunc.load_model('models:/{MODEL}/2').predict([[0]])[0])"
    subprocess.run([sys.executable, "-c", use], env=runyard_env, stdout=sys.stderr, check=True)

    # A repeat still works once a copy has an alias.
    runyard.set_registered_model_alias(MODEL, "staging", "3")
    importer = Importer(source, runyard)
    importer.copy_all({})
    assert not importer.failures, importer.failures

    # History does not become the latest version of a model that has moved on in Runyard.
    runyard.create_model_version(MODEL, f"models:/{MODEL}/2")
    for path in ["gone", "late.txt"]:
        source.create_model_version(MODEL, f"runs:/{unfinished}/{path}", unfinished)
    importer = Importer(source, runyard)
    importer.copy_all({})
    assert "--rename" in importer.failures[-1] and len(versions_of(runyard, MODEL)) == 4, importer.failures

    # A version whose download fails holds up the next, which keeps their order. One without files does not.
    SourceProxy.hooks["weights.bin"] = lambda: None
    Importer(source, runyard).copy_all({MODEL: "old-forest"})
    assert not versions_of(runyard, "old-forest")
    importer = Importer(source, runyard)
    importer.copy_all({MODEL: "old-forest"})
    (failure,) = importer.failures
    assert "no files" in failure and len(versions_of(runyard, "old-forest")) == 4, failure

    assert SourceProxy.logins == {SOURCE_LOGIN}, "the source got other credentials"
    print(complete.stdout, end="", file=sys.__stdout__)


def main() -> None:
    sys.stdout = sys.stderr
    runyard_env = dict(os.environ)
    uri, token, ca = (os.environ.pop(f"MLFLOW_TRACKING_{name}") for name in ["URI", "TOKEN", "SERVER_CERT_PATH"])
    # Downloads stay in the test's directory.
    os.environ["TMPDIR"] = os.getcwd()
    # MLflow's client prefers this file to a token, so Runyard would refuse the import if it got the source's password.
    Path("home/.mlflow").mkdir(parents=True)
    Path("home/.mlflow/credentials").write_text("[mlflow]\nmlflow_tracking_username = ada\nmlflow_tracking_password = source-secret\n")
    os.environ["HOME"] = os.path.abspath("home")

    server = start_source()
    try:
        proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), SourceProxy)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        os.environ["MLFLOW_TRACKING_URI"] = f"http://127.0.0.1:{proxy.server_port}"
        check(uri, token, ca, runyard_env)
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()


if __name__ == "__main__":
    main()
