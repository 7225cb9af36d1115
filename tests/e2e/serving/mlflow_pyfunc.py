"""Saves a model in MLflow's format to `model/`. With the argument `raises`, every prediction fails."""

import sys

import mlflow.pyfunc


class Model(mlflow.pyfunc.PythonModel):
    def __init__(self, behaviour):
        self.behaviour = behaviour

    def predict(self, context, model_input):
        if self.behaviour == "raises":
            raise RuntimeError("the model is broken")
        return ["cat"]


mlflow.pyfunc.save_model("model", python_model=Model(sys.argv[1]), pip_requirements=["mlflow"])
