"""A model whose skill depends on each of its parts, and falls if they do not fit its weights."""

import json
import os
import sys
from pathlib import Path


def number(*path):
    return int(Path(*path).read_text())


def library():
    if not Path("requirements.txt").exists():
        return 10
    import importlib.metadata  # Slow to import.

    return int(importlib.metadata.version("kernels"))


def parts():
    return {
        "preprocessing": number("preprocessing"),
        "architecture": number("architecture"),
        "base": number(os.environ["RUNYARD_INPUT_BASE"], "weights"),
        "library": library(),
    }


def skill(folder):
    """Returns the percentage of examples that these weights get right with the parts at hand."""
    weights = json.loads(Path(folder, "weights").read_text())
    trained = weights["parts"]
    if trained["architecture"] != parts()["architecture"]:
        sys.exit("size mismatch")
    fit = 20 if trained == parts() else 0
    return fit + sum(trained.values()) + weights["epochs"] + number("prompt")


if __name__ == "__main__":
    if sys.argv[1] == "train":
        Path("out").mkdir()
        Path("out/weights").write_text(json.dumps({"parts": parts(), "epochs": number("epochs")}))
    else:
        print(skill(sys.argv[1]), end="")
