"""Turns examples and answers into the results that a gate judges."""

from __future__ import annotations

import csv
import gzip
import hashlib
import json
import math
import os
import shutil
import tempfile
import zlib
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from pathlib import Path
from typing import Any

import runyard_examples

# The jackknife hashes the examples into this many groups, unless there are at most twice as many.
GROUP_COUNT = 20
# A row shows this many of its example's columns besides the files, each cut to this length.
SHOWN_COLUMNS_MAX = 20
SHOWN_CHARS_MAX = 300
# The shown columns of all tasks' rows may have this size, so that a gate can read the results of a large test.
SHOWN_BYTES_MAX = 64 << 20
# Beyond this size for all tasks, labels that the gate only compares with the champion's are hashed.
TARGET_BYTES_MAX = 128 << 20
# Beyond this size for all tasks, the rows are compressed. A gate reads 256 MiB of files.
PLAIN_BYTES_MAX = 192 << 20
# A gate that checks `latency_ms` reads this column under that name. Any other ignores it.
TIME_COLUMN = "runyard.latency_ms"
# The columns that the runner writes itself.
RESERVED = {"id", "source", "error", "retried", "answer", "answer_file", "target_hash", "jackknife_group", "without_group", TIME_COLUMN}


@dataclass
class Settings:
    """The contents of settings.json."""

    source: str
    label: str | None
    cluster: str | None
    hashed_columns: list[str] | None
    is_read_by_script: bool
    metric: str | None
    needs_score: bool
    is_probability: bool
    probability_class: str | None
    in_flight: int
    limit: int | None
    output: str
    loads_model: bool
    unlisted_files: list[str]
    task_count: int = 1


@dataclass
class Example:
    """A line of examples.jsonl, and what the model made of it."""

    id: str
    source: str
    label_text: str | None
    files: list[str]
    values: dict[str, Any]
    answer: Any = None
    columns: dict[str, Any] = field(default_factory=dict)


class Examples:
    """The examples to ask about. Each is loaded when it is needed, so that a large test fits in memory."""

    def __init__(self, load: Callable[[int], Example], count: int, hashed_columns: list[str] | None, settings: Settings) -> None:
        self.load = load
        self.ids: list[str] = []
        self.names: dict[str, Any] = {}
        # The labels, if the metric needs probabilities.
        self.classes: set[str] = set()
        copies: Counter[str] = Counter()
        for example in map(load, range(count)):
            if hashed_columns is not None:
                # The scripts of release 0.5.0 hashed in the same way, so their examples keep their IDs.
                values = {name: canonical(example.values[name], settings) for name in hashed_columns if name in example.values}
                key = hashlib.sha256(json.dumps(values, sort_keys=True, default=serializable).encode()).hexdigest()[:12]
                copies[key] += 1
                example.id = f"{key}-{copies[key]}"
            self.ids.append(example.id)
            self.names.update(dict.fromkeys(example.values))
            if settings.is_probability and example.label_text is not None:
                self.classes.add(example.label_text)
        # `runyard evaluate --limit` takes evenly spaced examples, because a folder is sorted by class.
        limit = min(settings.limit or count, count)
        self.positions: Sequence[int] = array("q", (index * count // limit for index in range(limit)))

    def get(self, position: int) -> Example:
        """Returns an example with its ID and all columns."""
        example = self.load(position)
        example.id, example.values = self.ids[position], {**self.names, **example.values}
        return example


class Rows:
    """The rows of the results, which wait in a file until all their columns are known."""

    def __init__(self, folder: Path) -> None:
        self.file = tempfile.TemporaryFile("w+", dir=folder)  # noqa: SIM115 (it lasts as long as the process)
        self.counts: Counter[str] = Counter()
        self.shown_bytes: Counter[str] = Counter()
        self.target_bytes = 0

    def add(self, row: dict[str, Any]) -> None:
        self.file.write(json.dumps(row) + "\n")
        self.counts.update(row.keys())
        self.target_bytes += len(str(row.get("target_hash", "")).encode(errors="replace"))
        for name, value in row.items():
            if name == "answer" or name.startswith("example."):
                self.shown_bytes[name] += len(str(value).encode(errors="replace"))

    def __iter__(self) -> Iterator[dict[str, Any]]:
        self.file.seek(0)
        return map(json.loads, self.file)

    def write(self, path: Path, groups: list[str], task_count: int) -> None:
        """Writes the table so that it fits a gate's limits. `groups` is empty, or has each row's."""
        names = [*self.counts, *(["jackknife_group"] if groups else [])]
        while sum(self.shown_bytes.values()) * task_count > SHOWN_BYTES_MAX:
            largest = self.shown_bytes.most_common(1)[0][0]
            print(f"the results leave out `{largest}` because of its size; `source` says where each example is")
            names.remove(largest)
            del self.shown_bytes[largest]
        rows = map(with_hashed_target, self) if self.target_bytes * task_count > TARGET_BYTES_MAX else self
        write_table(path, names, ({"retried": 0, **row, "jackknife_group": groups and groups[index]} for index, row in enumerate(rows)))
        if path.stat().st_size * task_count > PLAIN_BYTES_MAX:
            with path.open("rb") as source, gzip.GzipFile(f"{path}.gz", "wb", compresslevel=6, mtime=0) as target:
                shutil.copyfileobj(source, target)
            path.unlink()


def with_hashed_target(row: dict[str, Any]) -> dict[str, Any]:
    if "target_hash" in row:
        row["target_hash"] = "h" + hashlib.sha256(str(row["target_hash"]).encode(errors="replace")).hexdigest()[:16]
    return row


def read_examples(path: Path, settings: Settings) -> Examples:
    with path.open("rb") as file:
        starts = array("q", accumulate(map(len, file), initial=0))
    descriptor = os.open(path, os.O_RDONLY)

    def load(line: int) -> Example:
        return Example(**json.loads(os.pread(descriptor, starts[line + 1] - starts[line], starts[line])))

    return Examples(load, len(starts) - 1, settings.hashed_columns, settings)


def script_examples(rows: Iterable[Any], settings: Settings) -> Examples:
    """Checks what the script's examples() returns."""
    examples = []
    for number, row in enumerate(rows, 1):
        if not isinstance(row, Mapping):
            raise SystemExit(f"error: examples() must return dicts, but example {number} is {row!r:.100}")
        values = {str(name): runyard_examples._save(value) if isinstance(value, bytes) else value for name, value in row.items()}
        files = [name for name, value in values.items() if isinstance(value, Path)]
        values.update({name: str(values[name]) for name in files})
        label = plain(values.get(str(settings.label)))
        if label is None and settings.metric is not None and not settings.needs_score:
            raise SystemExit(f"error: `{settings.metric}` needs labels, but example {number} of examples() has no `{settings.label}`")
        text = None if label is None or settings.label in files else label if isinstance(label, str) else json.dumps(label, default=serializable)
        examples.append(Example(str(plain(values.get("id", ""))), f"position {number}", text, files, values))

    if not examples:
        raise SystemExit("error: examples() returned no example")
    if not any(example.id for example in examples):
        return Examples(examples.__getitem__, len(examples), [name for name in examples[0].values if name != settings.label], settings)
    repeated, count = Counter(example.id for example in examples).most_common(1)[0]
    if count > 1 or not all(example.id for example in examples):
        raise SystemExit(f"error: each example of examples() needs an `id` of its own, or none has one; {count} have `{repeated}`")
    return Examples(examples.__getitem__, len(examples), None, settings)


def serializable(value: Any) -> Any:
    """Returns the content of what `json` cannot write, such as an array, an image or a set."""
    if isinstance(value, (set, frozenset)):
        return sorted(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    if hasattr(value, "tobytes"):
        return hashlib.sha256(value.tobytes()).hexdigest()
    if " at 0x" in str(value):
        raise SystemExit(f"error: examples() returned a {type(value).__name__}, whose content cannot be hashed; return numbers, text, lists, arrays or bytes")
    return str(value)


def canonical(value: Any, settings: Settings) -> Any:
    """Leaves out what depends on a column's other cells, or on the place of the output."""
    if isinstance(value, str) and value.startswith(settings.output + "/"):
        return value[len(settings.output) + 1 :]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def file_digest(path: str) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


def value_digest(example: Example, name: str, settings: Settings) -> str:
    if name in example.files:
        return file_digest(example.values[name])
    return hashlib.sha256(json.dumps(canonical(example.values.get(name), settings), sort_keys=True, default=serializable).encode()).hexdigest()


def plain(value: Any) -> Any:
    """Converts what NumPy, pandas and PyTorch return."""
    return value.tolist() if hasattr(value, "tolist") else value


def is_number(value: Any) -> bool:
    return isinstance(value, (int, float)) and math.isfinite(value)


def as_number(label: str) -> float | None:
    try:
        return float({"true": "1", "false": "0"}.get(label.lower(), label))
    except ValueError:
        return None


def probability_columns(probability: float, classes: set[str], settings: Settings) -> dict[str, Any]:
    """Gives one probability to the class that the metric names, or else to class 1."""
    named = settings.probability_class
    if named is None:
        if not all(as_number(label) in (0, 1, -1) for label in classes):
            raise ValueError(f"one number is the probability of class 1, but the labels include `{max(classes)}`; return a dict with each class's probability")
        return {"y_score": probability}
    others = [label for label in classes if label != named and (as_number(label) is None or as_number(label) != as_number(named))]
    if len(others) == 1:
        return {f"proba_{named}": probability, f"proba_{others[0]}": 1 - probability}
    return {f"proba_{named}": probability}


def answer_columns(answer: Any, truth: Any, classes: set[str], settings: Settings) -> dict[str, Any]:
    """Returns the columns from which the gate computes its own metrics."""
    answer = plain(answer)
    while isinstance(answer, list) and len(answer) == 1 and not isinstance(truth, list):
        answer = answer[0]
    if settings.is_probability and isinstance(answer, dict):
        return {f"proba_{name}": float(value) for name, value in answer.items()}
    if isinstance(truth, (list, dict)) and isinstance(answer, type(truth)):
        return {"y_pred": json.dumps(answer)}
    if is_number(answer) or isinstance(answer, str) and answer.strip():
        return probability_columns(float(answer), classes, settings) if settings.is_probability else {"y_pred": answer}
    wanted = "a probability, or a dict with that of each class" if settings.is_probability else "one class or number"
    remedy = "; for probabilities, set `metric` under `examples` to one that needs them, such as log_loss"
    raise ValueError(f"predict() must return {wanted}, but returned {answer!r:.300}{remedy if isinstance(answer, dict) else ''}")


def score_columns(score: Any, function: str, settings: Settings) -> dict[str, Any]:
    """Returns a number under the metric's name, or the entries of a dict."""
    if not isinstance(score, dict) and settings.metric is None:
        raise ValueError(f"{function}() returned no dict, so its number needs a name: set `metric` under `examples`")
    columns = {str(name): plain(value) for name, value in (score if isinstance(score, dict) else {settings.metric: score}).items()}
    # A cluster may be any value, such as a date. None and NaN are refused below.
    if function == "score" and not isinstance(columns.get("cluster_id"), (type(None), int, float)):
        columns["cluster_id"] = str(columns["cluster_id"])
    for name, value in columns.items():
        is_text = isinstance(value, str) and function == "score" and name != settings.metric
        if name in RESERVED:
            raise ValueError(f"{function}() returned `{name}`, which is a column of Runyard's; rename it")
        if not is_number(value) and not is_text:
            raise ValueError(f"{function}() must return a finite number for `{name}`, but returned {value!r:.300}")
    return columns


def shown(value: Any) -> Any:
    is_small = hasattr(value, "shape") and math.prod(value.shape) <= SHOWN_CHARS_MAX
    value = plain(value) if is_small else value
    if value is None or isinstance(value, (int, float)):
        return value
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=lambda it: f"<{type(it).__name__}>", skipkeys=True)
    return text if len(text) <= SHOWN_CHARS_MAX else text[:SHOWN_CHARS_MAX] + "…"


def row_of(example: Example, settings: Settings) -> dict[str, Any]:
    row: dict[str, Any] = {"id": example.id}
    label = settings.label
    if label is not None and example.label_text and label not in example.files and settings.needs_score:
        # The same text as in `y_true`, so that a change of the metric relabels nothing.
        row["target_hash"] = example.label_text
    elif label is not None and example.label_text is not None and not settings.needs_score:
        row["y_true"] = example.label_text
    elif label is not None:
        row["target_hash"] = "h" + value_digest(example, label, settings)[:16]
    cluster = "cluster_id" if settings.is_read_by_script else settings.cluster
    if cluster is not None and cluster in example.values:
        row["cluster_id"] = str(plain(example.values[cluster]))
    row.update(example.columns)

    names = [name for name in example.values if name != label or "y_true" not in row]
    for position, name in enumerate(names):
        if name in example.files:
            row[f"example.{name}"] = example.values[name]
        elif position < SHOWN_COLUMNS_MAX or name == label:
            row[f"example.{name}"] = shown(example.values[name])
    return {**row, "source": example.source}


def assign_groups(rows: Rows) -> list[str]:
    """Returns each row's group, which is the same for every model. A cluster stays together."""
    groups = [str(row.get("cluster_id", row["id"])) for row in rows]
    if len(set(groups)) > 2 * GROUP_COUNT:
        return [str(zlib.crc32(group.encode()) % GROUP_COUNT) for group in groups]
    # A name could be `none`, or look like a number.
    return [f"g{zlib.crc32(group.encode())}" for group in groups]


def write_table(path: Path, names: list[str], rows: Iterable[dict[str, Any]]) -> None:
    with path.open("w", encoding="utf-8", errors="replace", newline="") as file:
        writer = csv.DictWriter(file, names, extrasaction="ignore")
        writer.writeheader()
        writer.writerows(rows)


def write_column_digests(path: Path, examples: Examples, scorer_source: str, other_files: list[str], settings: Settings) -> None:
    """Lets the gate see whether the columns of an earlier test are unchanged."""
    # Only a stage with a server compares these digests, and any other reads its whole model.
    scorer = scorer_source + ("" if settings.loads_model else "".join(map(file_digest, other_files)))
    lines = [f"{hashlib.sha256(scorer.encode()).hexdigest()}  score()\n"]
    digests = {name: hashlib.sha256(b"label" if name == settings.label else b"") for name in examples.names}
    for example in map(examples.get, sorted(examples.positions, key=examples.ids.__getitem__)):
        for name, digest in digests.items():
            digest.update(f"{example.id}\0{value_digest(example, name, settings)}".encode())
    lines += [f"{digest.hexdigest()}  {json.dumps(name)[1:-1]}\n" for name, digest in digests.items()]
    path.write_text("".join(lines))
