"""Runyard from Python: a typed layer over the `runyard` command and its JSON output.

    run = runyard.run("runyard.yaml", params={"lr": 0.01})
    run.wait()
    curves = pandas.DataFrame(run.metrics())

The functions here use the same login and settings as the command. A `Client` selects another project or context.
"""

from ._client import Client
from ._errors import (
    GateInconclusive,
    GateRejected,
    NotFound,
    RunFailed,
    RunyardError,
    RunyardWarning,
    StillPending,
)
from ._registry import Datasets, Models
from ._run import Gate, MetricPoint, Run

_default = Client()
run = _default.run
runs = _default.runs
get_run = _default.get_run
call = _default.call
datasets = _default.datasets
models = _default.models

__all__ = [
    "Client",
    "Datasets",
    "Gate",
    "GateInconclusive",
    "GateRejected",
    "MetricPoint",
    "Models",
    "NotFound",
    "Run",
    "RunFailed",
    "RunyardError",
    "RunyardWarning",
    "StillPending",
    "call",
    "datasets",
    "get_run",
    "models",
    "run",
    "runs",
]
