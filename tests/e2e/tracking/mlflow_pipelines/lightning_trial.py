"""A trial that logs with Lightning. It creates its experiment only after the others have looked for it."""

import os
import time

from lightning.pytorch.loggers import MLFlowLogger
from mlflow import MlflowClient

value = os.environ["RUNYARD_PARAM_X"]
create_experiment = MlflowClient.create_experiment


def create_together(client, *args, **kwargs):
    # Each trial that has arrived here has a run in the default experiment.
    client.create_run("0")
    while len(client.search_runs(["0"])) < 2:
        time.sleep(0.1)
    return create_experiment(client, *args, **kwargs)


MlflowClient.create_experiment = create_together
logger = MLFlowLogger(tracking_uri=os.environ["MLFLOW_TRACKING_URI"])
logger.log_metrics({"loss": float(value)}, step=1)
logger.finalize("success")
