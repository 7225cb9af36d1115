"""Fails a rank in which Accelerate has not joined the other ranks.

On CPUs, `PartialState()` ignores ACCELERATE_USE_CPU and makes each rank process 0 of 1. Only the
rank itself can see that, so it loads this file as its `sitecustomize`.
"""

from __future__ import annotations

import functools
import importlib.util
import os
import sys
from importlib.machinery import ModuleSpec, PathFinder
from typing import Any


def add_check(state_class: Any) -> None:
    initialize = state_class.__init__

    @functools.wraps(initialize)
    def initialize_and_check(self: Any, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)

        world_size = os.environ.get("WORLD_SIZE", "1")
        if self.num_processes == 1 and world_size != "1":
            raise RuntimeError(
                f"runyard: each of the {world_size} ranks would train alone, because on CPUs "
                "`PartialState()` does not join the others; pass `cpu=True` to the first "
                "`PartialState`, or create the `Accelerator` before it"
            )

    state_class.__init__ = initialize_and_check


class StateFinder:
    """Adds the check when `accelerate.state` is imported, so that other programs load nothing."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == "accelerate.state" else None
        if spec is None:
            return None

        loader: Any = spec.loader
        execute = loader.exec_module

        def execute_and_add_check(module: Any) -> None:
            execute(module)
            if module.__name__ == name:
                add_check(module.PartialState)

        loader.exec_module = execute_and_add_check
        return spec


def run_shadowed_sitecustomize() -> None:
    """Runs the environment's own `sitecustomize`, which this file hides."""
    others = [entry for entry in sys.path if entry != os.path.dirname(__file__)]
    spec = PathFinder.find_spec("sitecustomize", others)
    if spec is not None and spec.loader is not None:
        module = sys.modules["sitecustomize"] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)


sys.meta_path.insert(0, StateFinder())
run_shadowed_sitecustomize()
