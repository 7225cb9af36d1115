"""Runs the code blocks of the metrics guide on the cluster that python.rs has started, in an empty directory."""

import re
import sys
import textwrap
import unittest
from pathlib import Path

import runyard
from recipe_cases import CASES, EXAMPLES

GUIDE = (Path(__file__).parents[3] / "docs/guide/metrics.md").read_text()
INTRODUCTION, *SECTIONS = GUIDE.split("\n### ")
RECIPES = {section.partition("\n")[0].lower(): section for section in SECTIONS}

# A model is the files of its predictions.
TRAIN = "import shutil; shutil.copytree('predictions', 'model', dirs_exist_ok=True)"
PREDICT = "import shutil, sys; shutil.copytree(sys.argv[1], 'pred', dirs_exist_ok=True)"
CLUSTERS = {"speech": 30, "forecasting": 12}


def code_block(markdown: str, language: str) -> str:
    return markdown.split(f"```{language}\n")[1].partition("```")[0]


def write_project(name: str) -> None:
    """Writes the guide's pipeline, with one recipe's script and check, into the directory `name`."""
    stages = code_block(INTRODUCTION, "yaml stages").replace("detector@", f"{name}@")
    stages = re.sub(r"quality: .*\n", code_block(RECIPES[name], "yaml other"), stages)
    header = f"version: 3\nname: {name}\ndefaults: {{ python: {{ venv: {sys.prefix} }} }}\nstages:\n"
    files = {
        "runyard.yaml": header + textwrap.indent(stages, "  "),
        "groups.py": code_block(INTRODUCTION, "python"),
        "score.py": code_block(RECIPES[name], "python"),
        "train.py": TRAIN,
        "predict.py": PREDICT,
        "test/name": name,
    }

    for folder in ["test", "predictions"]:
        Path(name, folder).mkdir(parents=True)
    for path, text in files.items():
        Path(name, path).write_text(text)


class Recipes(unittest.TestCase):
    def test_each_recipe_passes_a_better_model_and_fails_a_worse_one(self) -> None:
        self.assertCountEqual(RECIPES, CASES)
        for name in RECIPES:
            with self.subTest(name):
                write_project(name)
                first = self.release(name, error=0.1, champion=None, verdict="pass")
                second = self.release(name, error=0.05, champion=first, verdict="pass")
                self.release(name, error=0.12, champion=second, verdict="fail")

    def release(self, name: str, error: float, champion: float | None, verdict: str) -> float:
        """Runs the pipeline, compares the gate's figures with the tool's, and returns the candidate's."""
        figure = CASES[name](Path(name, "test"), Path(name, "predictions"), error)
        run = runyard.run(Path(name, "runyard.yaml")).wait(timeout=600, check=False)
        gate = run.gate(check=False)
        self.assertEqual(gate.verdict, verdict, f"{gate}\n{run.logs(tail=20)}")

        (check,) = gate.record["checks"]
        (condition,) = (it for it in check["conditions"] if (it["champion"] is None) == (champion is None) and it["method"])
        self.assertEqual(condition["n"], EXAMPLES)
        if name in CLUSTERS:
            self.assertEqual(condition["clusters"], CLUSTERS[name])

        # A group table's figure is copied. The gate computes the others, and may add in another order.
        tolerance = 0 if "write_results" in RECIPES[name] else 1e-12
        self.assertAlmostEqual(condition["candidate"], figure, delta=tolerance)
        if champion is not None:
            self.assertAlmostEqual(condition["champion"], champion, delta=tolerance)
        return figure


if __name__ == "__main__":
    unittest.main()
