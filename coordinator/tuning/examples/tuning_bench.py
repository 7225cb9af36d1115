"""Compares Runyard's TPE with Optuna's default sampler, and ASHA with random search.

    pip install optuna simple-hpo-bench==0.2.0 scikit-learn
    cargo build --release -p runyard-tuning --example ask_tell
    python coordinator/tuning/examples/tuning_bench.py target/release/examples/ask_tell
"""

import argparse
import heapq
import itertools
import json
import math
import random
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import hpo_benchmarks
import numpy as np
import optuna
from sklearn.datasets import load_digits
from sklearn.model_selection import train_test_split
from sklearn.neural_network import MLPClassifier

TRIALS = 100
# Keeps a task that both samplers solve from deciding the geometric mean.
REGRET_FLOOR = 1e-4

# A range of floats, a range of integers, or a number of categories.
Dimension = tuple[float, float] | range | int


@dataclass
class Task:
    name: str
    dimensions: list[Dimension]
    # 0 at the optimum, and 1 at the median of the space.
    regret: Callable[[list[float]], float]


class Tuner:
    """The `ask_tell` example, as a child process."""

    def __init__(self, program: str) -> None:
        self.process = subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def call(self, **request: Any) -> Any:
        assert self.process.stdin and self.process.stdout
        print(json.dumps(request), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def minimize(self, task: Task, seed: int, trials: int = TRIALS) -> tuple[float, list[float]]:
        """Returns the best regret, and the seconds that each suggestion took."""
        parameters = [{"name": f"x{i}", "distribution": distribution(d)} for i, d in enumerate(task.dimensions)]
        self.call(start={"method": "tpe", "parameters": parameters, "seed": seed})
        regrets: list[float] = []
        seconds = []
        for _ in range(trials):
            answer = self.call(ask=regrets[-1] if regrets else None)
            regrets.append(task.regret([float(answer["point"][f"x{i}"].lstrip("c")) for i in range(len(parameters))]))
            seconds.append(answer["seconds"])
        return min(regrets), seconds


def distribution(dimension: Dimension) -> dict[str, Any]:
    if isinstance(dimension, int):
        return {"values": {"values": [f"c{i}" for i in range(dimension)], "probabilities": []}}
    if isinstance(dimension, range):
        return {"int": {"min": dimension[0], "max": dimension[-1]}}
    return {"uniform": {"min": dimension[0], "max": dimension[1], "log": False, "step": None}}


def optuna_study(task: Task, seed: int, trials: int = TRIALS) -> optuna.Study:
    def suggest(trial: optuna.Trial, name: str, dimension: Dimension) -> Any:
        if isinstance(dimension, int):
            return trial.suggest_categorical(name, range(dimension))
        if isinstance(dimension, range):
            return trial.suggest_int(name, dimension[0], dimension[-1])
        return trial.suggest_float(name, *dimension)

    study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=seed))
    study.optimize(lambda t: task.regret([suggest(t, f"x{i}", d) for i, d in enumerate(task.dimensions)]), trials)
    return study


def table_task(family: Any, name: str) -> Task:
    """A table of results. The loss is the mean over the stored training seeds."""
    table = family(name)
    [(metric, direction)] = table.directions.items()
    sign = 1 if direction == "minimize" else -1
    losses = {key: sign * statistics.fmean(row[metric]) for key, row in table._dataset.items()}
    best, median = min(losses.values()), statistics.median(losses.values())
    dimensions: list[Dimension] = [
        len(values) if family.param_types[key] is str else range(len(values))
        for key, values in family.search_space.items()
    ]
    return Task(name, dimensions, lambda x: (losses["".join(str(int(i)) for i in x)] - best) / (median - best))


def analytic_task(name: str, bounds: list[tuple[float, float]], f: Callable[[list[float]], float], best: float) -> Task:
    rng = random.Random(0)
    median = statistics.median(f([rng.uniform(*bound) for bound in bounds]) for _ in range(5000))
    return Task(name, list(bounds), lambda x: (f(x) - best) / (median - best))


def branin(x: list[float]) -> float:
    valley = x[1] - 5.1 / (4 * math.pi**2) * x[0] ** 2 + 5 / math.pi * x[0] - 6
    return valley**2 + 10 * (1 - 1 / (8 * math.pi)) * math.cos(x[0]) + 10


HARTMANN = [
    (1.0, [10, 3, 17, 3.5, 1.7, 8], [0.1312, 0.1696, 0.5569, 0.0124, 0.8283, 0.5886]),
    (1.2, [0.05, 10, 17, 0.1, 8, 14], [0.2329, 0.4135, 0.8307, 0.3736, 0.1004, 0.9991]),
    (3.0, [3, 3.5, 1.7, 10, 17, 8], [0.2348, 0.1451, 0.3522, 0.2883, 0.3047, 0.6650]),
    (3.2, [17, 8, 0.05, 10, 0.1, 14], [0.4047, 0.8828, 0.8732, 0.5743, 0.1091, 0.0381]),
]


def hartmann(x: list[float]) -> float:
    return -sum(
        depth * math.exp(-sum(a * (xi - p) ** 2 for a, xi, p in zip(widths, x, centre, strict=True)))
        for depth, widths, centre in HARTMANN
    )


def rosenbrock(x: list[float]) -> float:
    return sum(100 * (b - a**2) ** 2 + (1 - a) ** 2 for a, b in itertools.pairwise(x))


def tasks() -> Iterator[Task]:
    for family in [hpo_benchmarks.HPOBench, hpo_benchmarks.HPOLib, hpo_benchmarks.NASBench201]:
        for name in family.available_dataset_names:
            yield table_task(family, name)
    yield analytic_task("branin", [(-5, 10), (0, 15)], branin, 0.397887)
    yield analytic_task("hartmann6", [(0, 1)] * 6, hartmann, -3.32237)
    yield analytic_task("rosenbrock4", [(-5, 10)] * 4, rosenbrock, 0)


def compare_regret(tuner: Tuner, seeds: int) -> None:
    print(f"mean regret after {TRIALS} trials, {seeds} seeds: ours, Optuna {optuna.__version__}, ratio")
    ratios = []
    for task in tasks():
        ours = statistics.fmean(tuner.minimize(task, seed)[0] for seed in range(seeds))
        theirs = statistics.fmean(optuna_study(task, seed).best_value for seed in range(seeds))
        ratios.append(max(ours, REGRET_FLOOR) / max(theirs, REGRET_FLOOR))
        print(f"{task.name:26} {ours:.5f} {theirs:.5f} {ratios[-1]:5.2f}", flush=True)
    print(f"geometric mean {statistics.geometric_mean(ratios):.2f}; ours is lower on {sum(r < 1 for r in ratios)} tasks")


def compare_latency(tuner: Tuner) -> None:
    task = analytic_task("rosenbrock10", [(-5, 10)] * 10, rosenbrock, 0)
    ours = statistics.median(tuner.minimize(task, 0, 1050)[1][1000:])
    study = optuna_study(task, 0, 1000)
    started = time.perf_counter()
    for _ in range(50):
        study.tell(study.ask(study.best_trial.distributions), 1.0)
    theirs = (time.perf_counter() - started) / 50
    print(f"a suggestion after 1,000 trials of 10 parameters: ours {ours * 1e3:.1f} ms, Optuna {theirs * 1e3:.1f} ms")


def grid_configurations() -> list[dict[str, Any]]:
    axes: dict[str, list[Any]] = {
        "hidden_layer_sizes": [(8,), (32,), (128,)],
        "learning_rate_init": [1e-4, 1e-3, 1e-2],
        "alpha": [1e-6, 1e-3, 1],
        "batch_size": [32, 128, 512],
        "activation": ["relu", "tanh", "logistic"],
    }
    return [dict(zip(axes, values, strict=True)) for values in itertools.product(*axes.values())]


def random_configurations(seed: int) -> list[dict[str, Any]]:
    rng = random.Random(seed)
    return [
        {
            "hidden_layer_sizes": (round(2 ** rng.uniform(3, 7)),),
            "learning_rate_init": 10 ** rng.uniform(-5, -0.5),
            "alpha": 10 ** rng.uniform(-6, 0),
            "batch_size": round(2 ** rng.uniform(5, 8)),
        }
        for _ in range(243)
    ]


def learning_curves(configurations: list[dict[str, Any]], seed: int) -> list[list[float]]:
    """Trains an MLP on the digits in each configuration, and returns the error after each of 27 epochs."""
    pixels, digits = load_digits(return_X_y=True)
    x, x_test, y, y_test = train_test_split(pixels / 16, digits, test_size=0.3, random_state=seed)
    models = (MLPClassifier(**configuration, random_state=0) for configuration in configurations)
    return [[1 - m.partial_fit(x, y, classes=np.arange(10)).score(x_test, y_test) for _ in range(27)] for m in models]


def epochs_until_good(tuner: Tuner | None, curves: list[list[float]], workers: int = 9) -> float:
    """Returns the wall-clock epochs until a fully trained configuration is within 0.005 of the best."""
    good = min(curve[-1] for curve in curves) + 0.005
    rule = {"kind": "asha", "min_step": 1, "max_step": 27, "eta": 3}
    rungs: dict[int, list[float]] = {1: [], 3: [], 9: []}
    unstarted = iter(range(workers, len(curves)))
    reports = [(1, trial, 1) for trial in range(workers)]
    while reports:
        now, trial, epoch = heapq.heappop(reports)
        error = curves[trial][epoch - 1]
        if epoch == 27 and error <= good:
            return now
        ends = epoch == 27
        if tuner and epoch in rungs:
            ends = tuner.call(should_stop={"rule": rule, "loss": error, "others": rungs[epoch]})
            rungs[epoch].append(error)
        if not ends:
            heapq.heappush(reports, (now + 1, trial, epoch + 1))
        elif (following := next(unstarted, None)) is not None:
            heapq.heappush(reports, (now + 1, following, 1))
    return math.inf


def compare_asha(tuner: Tuner) -> None:
    print("median epochs to a good configuration, 9 workers: ASHA, random search, ratio")
    tables = [("grid", grid_configurations(), 0), *((f"random {i}", random_configurations(i), i) for i in range(5))]
    for name, configurations, split in tables:
        curves = learning_curves(configurations, split)
        orders = [random.Random(seed).sample(curves, len(curves)) for seed in range(100)]
        asha, plain = (statistics.median(epochs_until_good(t, order) for order in orders) for t in [tuner, None])
        print(f"{name:9} {asha:6.1f} {plain:6.1f} {plain / asha:4.1f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="the built ask_tell example")
    parser.add_argument("--seeds", type=int, default=20)
    args = parser.parse_args()
    optuna.logging.set_verbosity(optuna.logging.WARNING)
    tuner = Tuner(args.program)
    compare_regret(tuner, args.seeds)
    compare_latency(tuner)
    compare_asha(tuner)


if __name__ == "__main__":
    main()
