"""Calls the functions of the user's script for each example, and writes the results.

Usage: python3 "$RUNYARD_EXAMPLES" SCRIPT
"""

from __future__ import annotations

import ast
import io
import json
import os
import sys
import time
import types
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Any

import runyard_examples
import runyard_rows
from runyard_asking import Progress, ScoringError, ask_all
from runyard_rows import Example, Rows, Settings

# `runyard evaluate --limit` prints this many answers.
SHOWN_ANSWERS = 5


class Observer:
    """Records whether the script talks to anything, and which files of the working directory it reads."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.work = os.getcwd() + os.sep
        self.read: set[str] = set()
        self.written: set[str] = set()
        self.unlisted: set[str] = set()
        self.outside_test: list[str] = []
        self.has_connected = False
        sys.addaudithook(self.observe)

    def observe(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("socket.connect", "subprocess.Popen", "os.system"):
            self.has_connected = True
        elif event == "open" and not isinstance(arguments[0], int):
            path = os.path.abspath(os.fsdecode(arguments[0]))
            if not path.startswith(self.work):
                return
            path = path[len(self.work) :]
            if arguments[2] & (os.O_TRUNC | os.O_CREAT):
                self.written.add(path)
            elif path not in self.written:
                self.read.add(path)
                if path in self.unlisted:
                    self.outside_test.append(path)

    def guard_files(self) -> None:
        """Makes it an error to read a file outside the test from now on."""
        self.unlisted = set(self.settings.unlisted_files)

    def check_files(self) -> None:
        if self.outside_test:
            key = "test" if self.settings.loads_model else "code"
            raise SystemExit(
                f"error: the script read `{self.outside_test[0]}`, which is not part of the test, so a change to it would leave the "
                f"champion's score stale; add it, or its folder, to the evaluation's `{key}:`"
            )

    def may_have_asked(self) -> bool:
        # These clients connect without Python's sockets.
        return self.has_connected or "grpc" in sys.modules or "pycurl" in sys.modules

    def other_files(self, named: set[str], script: Script) -> list[str]:
        """Returns the files that may have changed a score without changing an example. The examples name `named`."""
        # An imported module is read from its source or from its cache.
        files = {path for path in self.read if not path.endswith((".py", ".pyc"))}
        if script.scorer_source:
            modules = (vars(module).get("__file__") for module in list(sys.modules.values()) if type(module) is types.ModuleType)
            files |= {path[len(self.work) :] for path in modules if isinstance(path, str) and path.startswith(self.work) and path != script.file}
        # What examples() reads shows in its examples.
        is_data = (self.settings.output + "/", *([f"{self.settings.source}/"] if script.examples else []))
        return sorted(path for path in files - named if not f"{path}/".startswith(is_data) and os.path.isfile(path))


class Script:
    """The user's functions."""

    def __init__(self, path: Path, settings: Settings) -> None:
        if not path.is_file():
            raise SystemExit(f"error: the script `{path}` does not exist; check that git does not ignore it")
        module = types.ModuleType(path.stem)
        module.__file__ = self.file = str(path.absolute())
        vars(module).update({name: getattr(runyard_examples, name) for name in runyard_examples.__all__}, runyard_examples=runyard_examples)
        sys.path.insert(0, str(path.absolute().parent))
        # A pickled model may look for its classes in `__main__`.
        sys.modules["runyard_main"] = sys.modules["__main__"]
        sys.modules[path.stem] = sys.modules["__main__"] = module
        tree = ast.parse(path.read_bytes(), str(path))
        exec(compile(tree, module.__file__, "exec", dont_inherit=True), vars(module))  # noqa: S102 (this runs the script)

        if not hasattr(module, "predict"):
            raise SystemExit(f"error: `{path}` has no function predict(example)")
        self.predict: Callable[..., Any] = module.predict
        self.score: Callable[..., Any] | None = getattr(module, "score", None)
        self.score_all: Callable[..., Any] | None = getattr(module, "score_all", None)
        self.examples: Callable[..., Any] | None = getattr(module, "examples", None) if settings.is_read_by_script else None
        if settings.is_read_by_script and not self.examples:
            raise SystemExit(f"error: the evaluation has `read-by: script`, but `{path}` has no function examples()")
        if settings.needs_score and not (self.score or self.score_all):
            raise SystemExit(f"error: Runyard does not compute `{settings.metric}`, so `{path}` needs score(example, answer) or score_all(examples, answers)")
        # Whatever is not predict() may take part in the scoring.
        others = [node for node in tree.body if getattr(node, "name", None) != "predict"]
        self.scorer_source = "".join(map(ast.dump, others)) if self.score or self.score_all else ""


def check_metric(columns: dict[str, Any], function: str, settings: Settings) -> None:
    """Fails unless `columns` has the metric. Like the gate, it ignores case."""
    metric = str(settings.metric)
    # The gate can compute a name such as `sum(errors) / sum(words)` from other columns.
    if settings.needs_score and metric.isidentifier() and metric.lower() not in map(str.lower, columns):
        raise SystemExit(f"error: the metric is `{metric}`, but the dict of {function}() has no such key; it has {', '.join(columns)}")


def ask(example: Example, script: Script, classes: set[str], settings: Settings) -> None:
    """Sets the example's answer and columns."""
    returned = runyard_examples._returned
    returned.path = None
    question = {name: value for name, value in example.values.items() if name != settings.label}
    started = time.perf_counter()
    answer = script.predict(question)
    milliseconds = round((time.perf_counter() - started) * 1000, 4)
    if isinstance(answer, bytes):
        answer = runyard_examples._save(answer)

    if example.label_text is not None and not settings.needs_score:
        columns = runyard_rows.answer_columns(answer, runyard_rows.plain(example.values[str(settings.label)]), classes, settings)
    else:
        columns = {} if isinstance(answer, Path) else {"answer": runyard_rows.shown(answer)}
    if returned.path is not None:
        columns["answer_file"] = str(returned.path)
    if script.score:
        try:
            scores = runyard_rows.score_columns(script.score(dict(example.values), answer), "score", settings)
        except Exception as error:
            raise ScoringError from error
        if not script.score_all:
            check_metric(scores, "score", settings)
        columns.update(scores)
    columns[runyard_rows.TIME_COLUMN] = milliseconds
    example.answer, example.columns = answer if script.score_all else None, columns


def group_table(examples: list[Example], groups: list[str], score_all: Callable[..., Any], settings: Settings) -> list[dict[str, Any]]:
    """Scores all examples, and then all without each group."""
    left_out = ["none", *sorted(set(groups))]
    progress = Progress("scored", "subsets for the confidence interval", len(left_out))
    table = []
    for without in left_out:
        kept = [example for example, group in zip(examples, groups) if group != without]
        if kept:
            score = score_all([dict(example.values) for example in kept], [example.answer for example in kept])
            columns = runyard_rows.score_columns(score, "score_all", settings)
            check_metric({**examples[0].columns, **columns}, "score_all", settings)
            table.append({"without_group": without, **columns})
        progress.advance()
    return table


def main() -> None:
    if len(sys.argv) < 2:
        raise SystemExit('usage: python3 "$RUNYARD_EXAMPLES" SCRIPT')
    # A message may quote the data, which an image's ASCII locale could not print.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    prepared = Path(__file__).parent
    settings = Settings(**json.loads((prepared / "settings.json").read_bytes()))
    work = os.getcwd()
    runyard_examples._Returned.folder = Path(settings.output)
    observer = Observer(settings)
    if not settings.loads_model:
        observer.guard_files()
    sys.argv = sys.argv[1:]
    script = Script(Path(sys.argv[0]), settings)
    observer.guard_files()
    if os.getcwd() != work:
        raise SystemExit("error: the script changed the working directory, where the examples' paths start; use sys.path instead")

    if script.examples:
        examples = runyard_rows.script_examples(script.examples(), settings)
    else:
        examples = runyard_rows.read_examples(prepared / "examples.jsonl", settings)

    def ask_and_check(example: Example) -> None:
        ask(example, script, examples.classes, settings)
        observer.check_files()

    results = Path(os.environ["RUNYARD_RESULTS"])
    rows, kept = Rows(results), []
    answered: set[str] = set()
    named: set[str] = set()
    started = time.monotonic()
    for example in ask_all(examples, ask_and_check, settings.in_flight, needs_every_answer=script.score_all is not None):
        rows.add(runyard_rows.row_of(example, settings))
        answered.update(example.columns)
        named.update(os.path.normpath(example.values[name]) for name in example.files)
        if script.score_all:
            kept.append(example)
    seconds = time.monotonic() - started
    if "RUNYARD_SERVER_URL" in os.environ and not observer.may_have_asked():
        raise SystemExit("error: the stage has `server:`, but predict() never asked it; use post_json(), post_form() or post_file()")

    groups = []
    if script.score_all:
        groups = runyard_rows.assign_groups(rows)
        table = group_table(kept, groups, script.score_all, settings)
        runyard_rows.write_table(results / "groups.csv", list({name: None for row in table for name in row}), table)
        print("score_all(): " + ", ".join(f"{name} {value:.4g}" for name, value in table[0].items() if name != "without_group"))
    observer.check_files()
    rows.write(results / "rows.csv", groups, settings.task_count)
    runyard_rows.write_column_digests(results / "columns.sha256", examples, script.scorer_source, observer.other_files(named, script), settings)

    count, retried, failed = (rows.counts[name] for name in ("id", "retried", "error"))
    if settings.limit:
        for row in islice(islice(rows, 0, None, max(1, count // SHOWN_ANSWERS)), SHOWN_ANSWERS):
            print(f"{row['source']}: " + ", ".join(f"{name} {value!r}" for name, value in row.items() if name == "y_true" or name in answered - {runyard_rows.TIME_COLUMN}))
    repeated = f", and {retried} succeeded only when repeated alone" if retried else ""
    print(f"asked about {count} examples in {seconds:.1f} s; {failed} failed{repeated}")


if __name__ == "__main__":
    main()
