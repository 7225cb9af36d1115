"""The stages of a pipeline that trains, registers and scores with MLflow's own client."""

import os
import sys
from pathlib import Path

import mlflow
from mlflow import MlflowClient

client = MlflowClient()


class Constant(mlflow.pyfunc.PythonModel):
    def predict(self, context, model_input, params=None):
        return [1 for _ in model_input]


def train():
    with mlflow.start_run() as run:
        mlflow.log_param("threshold", 0.37)
        mlflow.pyfunc.log_model(
            "net",
            python_model=Constant(),
            pip_requirements=["mlflow"],
            registered_model_name="Candidate Net",
        )
    latest = client.get_latest_versions("Candidate Net")
    version = max((found.version for found in latest), key=int)
    client.set_model_version_tag("Candidate Net", version, "Trained by", run.info.run_id)
    client.update_model_version("Candidate Net", version, "a constant")
    client.set_registered_model_alias("Candidate Net", "newest", version)
    assert mlflow.pyfunc.load_model("models:/Candidate Net@newest").predict([0]) == [1]


def evaluate():
    model = mlflow.pyfunc.load_model(os.environ["RUNYARD_INPUT_MODEL"])
    rows = [f"{index},{answer}" for index, answer in enumerate(model.predict(range(200)))]
    Path("rows.csv").write_text("\n".join(["id,correct", *rows]))


def report():
    run_id = client.get_model_version_by_alias("Candidate Net", "newest").run_id
    with mlflow.start_run(run_id=run_id):
        mlflow.log_metric("test_accuracy", float(sys.argv[2]))
    assert mlflow.get_run(run_id).data.metrics["test_accuracy"] == float(sys.argv[2])


def champion():
    run = mlflow.get_run(client.get_model_version_by_alias("churn", "champion").run_id)
    print(run.data.params["threshold"], run.data.metrics["test_accuracy"])


def crash():
    mlflow.set_experiment("crashes")
    mlflow.log_metric("loss", 1)
    raise ValueError("a bug")


def crashed():
    (run,) = mlflow.search_runs(experiment_names=["crashes"], output_format="list")
    print(run.info.status)


globals()[sys.argv[1]]()
