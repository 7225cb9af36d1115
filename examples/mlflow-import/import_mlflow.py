"""Copies the history of the MLflow server in $MLFLOW_TRACKING_URI into a Runyard project.

Each copy is created with a tag that names its original, so a repeat finds it and needs no other state.
"""

import argparse
import copyreg
import hashlib
import json
import multiprocessing
import os
import re
import shlex
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlparse

from mlflow import MlflowClient
from mlflow.artifacts import download_artifacts, list_artifacts
from mlflow.entities import (
    LoggedModelInput,
    LoggedModelOutput,
    Metric,
    Param,
    RunTag,
    ViewType,
)
from mlflow.exceptions import MlflowException
from mlflow.protos.model_registry_pb2 import ModelVersion
from mlflow.store.artifact.artifact_repository_registry import get_artifact_repository

SOURCE_TAG = "imported.source_id"
# A digest of the original, which is set last. A copy with another value is incomplete or outdated.
DIGEST_TAG = "imported.digest"
# Runyard registers only files that it stores, so those of each version first go to a run of this experiment.
VERSIONS_EXPERIMENT = "Imported model versions"
# A request takes 1,000 items, and one is a tag.
BATCH_POINTS = 999


class CopyError(Exception):
    """Something cannot be copied."""


def isolate(settings: dict[str, str]) -> None:
    """Replaces this worker's MLflow settings, and makes it exit when its parent does."""
    for name in [name for name in os.environ if name.startswith("MLFLOW_")]:
        del os.environ[name]
    # ~/.mlflow/credentials and ~/.netrc would override the token.
    os.environ.update(settings, HOME=os.devnull, USERPROFILE=os.devnull, NETRC=os.devnull)
    # Results are pickled, and a version keeps its aliases in a Protobuf list, which refuses that.
    copyreg.pickle(type(ModelVersion().aliases), lambda items: (list, (list(items),)))

    def exit_with_parent() -> None:
        if parent := multiprocessing.parent_process():
            parent.join()
            os._exit(1)

    threading.Thread(target=exit_with_parent, daemon=True).start()


def call_client(method: str, /, *args: Any, **options: Any) -> Any:
    return getattr(MlflowClient(), method)(*args, **options)


class RunyardClient:
    """An `MlflowClient` in its own process, because MLflow sends a process's credentials to every server."""

    def __init__(self, uri: str, token: str, ca: str | None) -> None:
        settings = {
            "MLFLOW_TRACKING_URI": uri,
            "MLFLOW_TRACKING_TOKEN": token,
            "MLFLOW_DISABLE_TELEMETRY": "true",
            "MLFLOW_SUPPRESS_PRINTING_URL_TO_STDOUT": "true",
        }
        if ca:
            settings["MLFLOW_TRACKING_SERVER_CERT_PATH"] = ca
        self.worker = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), isolate, (settings,))

    def __getattr__(self, method: str) -> Callable[..., Any]:
        return lambda *args, **options: self.worker.submit(call_client, method, *args, **options).result()


def all_pages(search: Callable[..., Any], *args: Any, **options: Any) -> list[Any]:
    page = search(*args, **options)
    items = list(page)
    while page.token:
        page = search(*args, **options, page_token=page.token)
        items += page
    return items


def unless_missing(call: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Returns the result of `call`, or `None` if the server has no such thing."""
    try:
        return call(*args, **options)
    except MlflowException as error:
        if error.get_http_status_code() != 404:
            raise
        return None


def list_files(uri: str, folder: str | None = None) -> Iterator[tuple[str, int]]:
    for entry in get_artifact_repository(uri).list_artifacts(folder):
        yield from list_files(uri, entry.path) if entry.is_dir else [(entry.path, entry.file_size or 0)]


def digest(*content: Any) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True, default=repr).encode()).hexdigest()


def versions_of(client: Any, name: str) -> list[Any]:
    """Returns a registered model's versions, oldest first."""
    quote = '"' if "'" in name else "'"
    versions = all_pages(client.search_model_versions, f"name = {quote}{name}{quote}", max_results=1000)
    return sorted(versions, key=lambda version: int(version.version))


def version_tag(version: Any) -> str:
    """Returns the tag of a version's copy. Each has its own key, because versions with equal files can share a copy."""
    return f"imported.v{version.version}.{version.creation_timestamp}"


def is_copy_of_earlier(copy: Any, version: Any) -> bool:
    matches = (re.fullmatch(r"imported\.v(\d+)\.\d+", key) for key in copy.tags)
    return any(match and int(match[1]) < int(version.version) for match in matches)


def proposed_aliases(model: Any, versions: list[Any]) -> dict[str, str]:
    """Returns a model's aliases and stages with their versions. The default champion is the production or newest one."""
    aliases = {it.current_stage.lower(): str(it.version) for it in versions if it.current_stage in ("Production", "Staging")}
    aliases |= {alias.lower(): str(number) for alias, number in model.aliases.items()}
    if versions:
        aliases.setdefault("champion", aliases.get("production", str(versions[-1].version)))
    return aliases


class Importer:
    """One pass over the source."""

    def __init__(self, source: Any, runyard: Any) -> None:
        self.source, self.runyard = source, runyard
        self.failures: list[str] = []
        # MODEL@ALIAS, with its version in Runyard and in the source.
        self.aliases: list[tuple[str, str, str]] = []
        # Runyard's runs and logged models, by the IDs of their originals.
        self.runs: dict[str, Any] = {}
        self.models: dict[str, Any] = {}
        for experiment in all_pages(runyard.search_experiments, ViewType.ALL):
            ids = [experiment.experiment_id]
            for run in all_pages(runyard.search_runs, ids, f"tags.`{SOURCE_TAG}` != ''", ViewType.ALL):
                # A stage that continues an imported run may write to a copy with the same tags.
                if "runyard.copy_of" not in run.data.tags:
                    self.runs[run.data.tags[SOURCE_TAG]] = run
            models = all_pages(runyard.search_logged_models, ids)
            self.models |= {model.tags[SOURCE_TAG]: model for model in models if SOURCE_TAG in model.tags}

    @contextmanager
    def attempt(self, subject: str) -> Iterator[None]:
        """Records a failure and continues, so that one damaged item does not hold up the others."""
        try:
            yield
        except (CopyError, MlflowException, OSError) as error:
            self.fail(subject, str(error))

    def fail(self, subject: str, reason: str) -> None:
        self.failures.append(f"{subject}: {reason}")
        print(f"failed to copy {subject}: {reason}", file=sys.stderr)

    def copy_all(self, renames: dict[str, str]) -> None:
        run_ids, models = [], []
        # All copies are created before any is filled, because they refer to each other across experiments.
        for experiment in all_pages(self.source.search_experiments):
            ids = [experiment.experiment_id]
            copy_id = self.ensure_experiment(experiment.name, experiment.tags)
            found = all_pages(self.source.search_runs, ids)
            print(f"experiment {experiment.name}: {len(found)} runs", file=sys.stderr)
            for run in found:
                self.ensure_run(run.info.run_id, copy_id, run.info.run_name, run.info.start_time)
            if found:
                self.check_local_files(experiment)
            run_ids += [run.info.run_id for run in found]
            # MLflow 2 has no logged models.
            logged = unless_missing(all_pages, self.source.search_logged_models, ids) or []
            models += [(model, copy_id) for model in logged]

        # `runs:/RUN/NAME` means the newest model of that name, so the order matters.
        for model, copy_id in sorted(models, key=lambda pair: pair[0].creation_timestamp):
            if model.model_id not in self.models:
                self.models[model.model_id] = self.runyard.create_logged_model(
                    copy_id, model.name, self.run_id(model.source_run_id), {SOURCE_TAG: model.model_id}, model_type=model.model_type
                )

        for run_id in run_ids:
            with self.attempt(f"run {run_id}"):
                self.fill_run(run_id)
        for model, _ in models:
            with self.attempt(f"logged model {model.model_id}"):
                self.fill_logged_model(model)
        for model in all_pages(self.source.search_registered_models):
            with self.attempt(f"model {model.name}"):
                self.copy_registered_model(model, renames.get(model.name, model.name))

    def check_local_files(self, experiment: Any) -> None:
        """Fails if the artifacts are on another host's disk, for which MLflow's client would just list no files."""
        location = urlparse(experiment.artifact_location)
        root = Path(unquote(location.path)).parent
        if location.scheme in ("", "file") and not root.is_dir():
            self.fail(f"the files of experiment {experiment.name}", f"repeat the import on a host that has {root}")

    def ensure_experiment(self, name: str, tags: dict[str, str]) -> str:
        copy = self.runyard.get_experiment_by_name(name)
        if copy is None:
            return str(self.runyard.create_experiment(name, tags=tags))
        for key in tags.keys() - copy.tags.keys():
            self.runyard.set_experiment_tag(copy.experiment_id, key, tags[key])
        return str(copy.experiment_id)

    def ensure_run(self, source_id: str, experiment_id: str, name: str, start_ms: int) -> str:
        if source_id not in self.runs:
            self.runs[source_id] = self.runyard.create_run(experiment_id, start_ms, {SOURCE_TAG: source_id}, name)
        return str(self.runs[source_id].info.run_id)

    def run_id(self, source_id: str | None) -> str | None:
        """Returns the ID of a run's copy, unless either was deleted."""
        copy = self.runs.get(source_id or "")
        return copy.info.run_id if copy and copy.info.lifecycle_stage == "active" else None

    def fill_run(self, source_id: str) -> None:
        run_id = self.run_id(source_id)
        if run_id is None:
            return
        run = self.source.get_run(source_id)
        info = run.info
        files = sorted(list_files(info.artifact_uri))
        state = digest(run.to_dictionary(), files)
        if self.runs[info.run_id].data.tags.get(DIGEST_TAG) == state:
            return
        print(f"copying run {info.run_name} ({info.run_id})", file=sys.stderr)

        # Tags such as `mlflow.parentRunId` name other runs.
        tags = {key: self.run_id(value) or value for key, value in run.data.tags.items()}
        tags = {"mlflow.user": info.user_id, **tags, SOURCE_TAG: info.run_id, DIGEST_TAG: "incomplete"}
        params = [Param(*pair) for pair in run.data.params.items()]
        self.runyard.log_batch(run_id, params=params, tags=[RunTag(*pair) for pair in tags.items()])
        for key in run.data.metrics:
            history = self.source.get_metric_history(info.run_id, key)
            self.log_points(run_id, [Metric(key, it.value, it.timestamp, it.step) for it in history], info.run_id)

        for dataset in run.inputs.dataset_inputs:
            self.runyard.log_inputs(run_id, [dataset])
        for used in run.inputs.model_inputs:
            if copy := self.models.get(used.model_id):
                self.runyard.log_inputs(run_id, models=[LoggedModelInput(copy.model_id)])
        for output in run.outputs.model_outputs if run.outputs else []:
            if copy := self.models.get(output.model_id):
                self.runyard.log_outputs(run_id, [LoggedModelOutput(copy.model_id, output.step)])

        if info.end_time:
            self.runyard.set_terminated(run_id, info.status, info.end_time)
        else:
            self.runyard.update_run(run_id, info.status)
        if self.copy_files(info.artifact_uri, files, partial(self.runyard.log_artifacts, run_id)):
            self.runyard.set_tag(run_id, DIGEST_TAG, state)

    def log_points(self, run_id: str, points: list[Any], source_id: str) -> None:
        # Runyard keeps a repeated point once. With a tag, it commits the request before it answers.
        for start in range(0, len(points), BATCH_POINTS):
            self.runyard.log_batch(run_id, points[start : start + BATCH_POINTS], tags=[RunTag(SOURCE_TAG, source_id)])

    def copy_files(self, uri: str, files: list[tuple[str, int]], upload: Callable[[str], None]) -> bool:
        """Copies one file at a time, which bounds the disk space. Returns whether all were copied."""
        failure_count, repository = len(self.failures), get_artifact_repository(uri)
        for path, _ in files:
            with self.attempt(f"file {uri}/{path}"), tempfile.TemporaryDirectory() as folder:
                repository.download_artifacts(path, folder)
                self.relink(folder)
                upload(folder)
        return len(self.failures) == failure_count

    def fill_logged_model(self, model: Any) -> None:
        copy = self.models[model.model_id]
        files = sorted(list_files(model.artifact_location))
        state = digest(model.status, model.params, model.tags, sorted(map(repr, model.metrics or [])), files)
        if copy.tags.get(DIGEST_TAG) == state:
            return
        print(f"copying logged model {model.name} ({model.model_id})", file=sys.stderr)

        # That tag has the source's version numbers.
        tags = {key: value for key, value in model.tags.items() if key != "mlflow.modelVersions"}
        self.runyard.set_logged_model_tags(copy.model_id, {**tags, SOURCE_TAG: model.model_id, DIGEST_TAG: "incomplete"})
        self.runyard.log_model_params(copy.model_id, model.params)
        points: dict[str, list[Any]] = {}
        for it in model.metrics or []:
            point = Metric(it.key, it.value, it.timestamp, it.step, copy.model_id, it.dataset_name, it.dataset_digest)
            points.setdefault(it.run_id, []).append(point)
        for source_id, of_run in points.items():
            if run_id := self.run_id(source_id):
                self.log_points(run_id, of_run, source_id)

        if self.copy_files(model.artifact_location, files, partial(self.runyard.log_model_artifacts, copy.model_id)):
            self.runyard.finalize_logged_model(copy.model_id, model.status)
            self.runyard.set_logged_model_tags(copy.model_id, {DIGEST_TAG: state})

    def relink(self, folder: str) -> None:
        """Gives MLmodel files the IDs of the copies. After `load_model`, the client logs to the model that they name."""

        def replace(line: re.Match[bytes]) -> bytes:
            key, source_id = line[1].decode(), line[2].decode()
            model = self.models.get(source_id)
            copy_id = model.model_id if model else self.run_id(source_id)
            return f"{key}: '{copy_id}'".encode() if copy_id else b""

        for file in Path(folder).rglob("MLmodel"):
            file.write_bytes(re.sub(rb"(?m)^(model_id|run_id): '?([\w-]+)'?", replace, file.read_bytes()))

    def copy_registered_model(self, model: Any, name: str) -> None:
        """Copies the versions in order. An error ends that, so that a repeat can continue in order."""
        if unless_missing(self.runyard.get_registered_model, name) is None:
            self.runyard.create_registered_model(name, model.tags, model.description)
        versions, copies = versions_of(self.source, model.name), versions_of(self.runyard, name)
        copy_by_tag = {key: copy for copy in copies for key in copy.tags}
        latest = copies[-1] if copies else None

        numbers: dict[str, str] = {}
        for version in versions:
            copy = copy_by_tag.get(version_tag(version))
            # Runyard links a new version to its run in a second step. Registering the same files again completes it.
            if copy is None or (not copy.run_id and copy is latest):
                copy = self.copy_version(version, name, latest if copy is None else None)
                latest = copy or latest
            if copy:
                numbers[str(version.version)] = copy.version
        if latest:
            # The URI has the model's name in Runyard, such as `iris-forest` for `Iris Forest`.
            runyard_name = self.runyard.get_model_version_download_uri(name, latest.version).split("/")[-2]
            for alias, number in proposed_aliases(self.source.get_registered_model(model.name), versions).items():
                if number in numbers:
                    self.aliases.append((f"{runyard_name}@{alias}", numbers[number], number))

    def copy_version(self, version: Any, name: str, previous: Any) -> Any:
        """Registers a version after Runyard's `previous` one. Returns `None` if its files are gone."""
        uri = self.source.get_model_version_download_uri(version.name, version.version)
        with tempfile.TemporaryDirectory() as folder:
            path = unless_missing(download_artifacts, uri, dst_path=folder)
            if path is None or not any(file.is_file() for file in Path(folder).rglob("*")):
                # For a `runs:/` URI, the client reports any error as missing files.
                if unless_missing(list_artifacts, uri):
                    raise CopyError(f"failed to download its version {version.version} from {uri}")
                self.fail(f"version {version.version} of {version.name}", f"it has no files at {uri}")
                return None
            if previous and not is_copy_of_earlier(previous, version):
                rename = shlex.join(["--rename", version.name, "NEW_NAME"])
                raise CopyError(
                    f"its version {version.version} would replace Runyard's version {previous.version} as the latest; "
                    f"repeat the import with {rename}"
                )

            print(f"copying version {version.version} of {version.name}", file=sys.stderr)
            self.relink(folder)
            experiment_id = self.ensure_experiment(VERSIONS_EXPERIMENT, {})
            title = f"{name} v{version.version}"
            holder = self.ensure_run(f"{name}/{version_tag(version)}", experiment_id, title, version.creation_timestamp)
            self.runyard.log_artifacts(holder, path if os.path.isdir(path) else os.path.dirname(path), "model")
            self.runyard.set_terminated(holder, end_time=version.creation_timestamp)

        tags = {**version.tags, version_tag(version): version.name}
        run_id = self.run_id(version.run_id)
        return self.runyard.create_model_version(
            name, f"runs:/{holder}/model", run_id, tags, version.run_link, version.description, await_creation_for=0
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("uri", help="the project's tracking URI, such as https://gpu.example:7443/mlflow/vision")
    parser.add_argument("--ca", help="a file with the output of `runyard cert ca`")
    parser.add_argument("--rename", nargs=2, action="append", default=[], metavar=("OLD", "NEW"), help="rename a registered model")
    args = parser.parse_args()
    uri, source_uri = args.uri.rstrip("/"), os.environ.get("MLFLOW_TRACKING_URI", "").rstrip("/")
    # The source's client and its plugins do not get the token.
    token = os.environ.pop("RUNYARD_MLFLOW_TOKEN", "")
    if not token:
        parser.error("set RUNYARD_MLFLOW_TOKEN to the output of `runyard token mlflow`")
    if source_uri in ("", uri):
        parser.error("set MLFLOW_TRACKING_URI and its credentials to those of the server to copy from")
    os.environ.setdefault("MLFLOW_ENABLE_ARTIFACTS_PROGRESS_BAR", "false")

    try:
        importer = Importer(MlflowClient(), RunyardClient(uri, token, args.ca))
        importer.copy_all(dict(args.rename))
    except (MlflowException, KeyboardInterrupt) as error:
        sys.exit(f"the import stopped; repeat it to continue. {error}")

    project = urlparse(uri).path.partition("/mlflow/")[2] or "default"
    if importer.aliases:
        print("# No alias was moved. To move them:")
    for alias, number, source_number in importer.aliases:
        print(shlex.join(["runyard", "models", "alias", alias, number, "--project", project]), f" # version {source_number} in MLflow")
    if importer.failures:
        sys.exit("\n".join(["the import is incomplete; it failed to copy:", *importer.failures]))
    print("the import is complete", file=sys.stderr)


if __name__ == "__main__":
    main()
