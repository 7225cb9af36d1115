"""`launch: accelerate`: runs `accelerate launch` with the user's config and the gang's topology."""

from __future__ import annotations

import importlib
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from local_ranks import LaunchError, LocalRanks, export, require_package

CONFIG_VARIABLE = "ACCELERATE_CONFIG_FILE"
DATA_PARALLEL = ("NO", "MULTI_CPU", "MULTI_GPU")
SHARDED = ("FSDP", "DEEPSPEED", "MEGATRON_LM")
GPU_PROBE = "import sys, torch; sys.exit(not torch.cuda.is_available())"


def run(ranks: LocalRanks) -> int:
    require_package("accelerate")
    config = read_config()
    # YAML reads an unquoted NO as false.
    kind = config.get("distributed_type") or "NO"
    if kind not in DATA_PARALLEL + SHARDED:
        known = ", ".join(DATA_PARALLEL + SHARDED)
        raise LaunchError(f"`distributed_type: {kind}` is not supported; use one of {known}")
    on_cpu = uses_cpu(config)
    check_devices(kind, on_cpu, ranks.world_size)
    # For NO and MULTI_CPU, Accelerate would start one unconnected process on each node. MULTI_GPU
    # only selects how the ranks are started; ACCELERATE_USE_CPU selects their device.
    config.update(topology(ranks), distributed_type=kind if kind in SHARDED else "MULTI_GPU")
    if kind == "DEEPSPEED":
        # The other launchers need ssh or a host file.
        own = config.get("deepspeed_config") or {}
        config["deepspeed_config"] = {**own, "deepspeed_multinode_launcher": "standard"}
    path = ranks.directory / "accelerate.json"
    path.write_text(json.dumps(config, default=str))

    setup = [export("ACCELERATE_USE_CPU", str(on_cpu))]
    if on_cpu and ranks.world_size > 1:
        setup.append(install_guard(ranks.directory))
    script = ranks.write_script(*setup)
    launcher = [sys.executable, "-m", "accelerate.commands.launch"]
    return subprocess.call([*launcher, f"--config_file={path}", "--no_python", "/bin/sh", script])


def read_config() -> dict[str, Any]:
    path = os.environ.get(CONFIG_VARIABLE)
    if not path:
        return {}
    # Accelerate depends on it, but the other launchers must work without it.
    yaml = importlib.import_module("yaml")
    remedy = f"set {CONFIG_VARIABLE} to a file that `accelerate config` wrote"
    try:
        text = Path(path).read_text(encoding="utf-8")
        config = json.loads(text) if path.endswith(".json") else yaml.safe_load(text)
    except (OSError, ValueError, yaml.YAMLError) as error:
        raise LaunchError(f"cannot read {path}: {error}; {remedy}") from error
    if not isinstance(config, dict) or "distributed_type" not in config:
        raise LaunchError(f"{path} has no `distributed_type`; {remedy}")
    return config


def uses_cpu(config: dict[str, Any]) -> bool:
    return (
        not os.environ.get("CUDA_VISIBLE_DEVICES")
        or os.environ.get("ACCELERATE_USE_CPU", "").lower() in ("1", "y", "yes", "t", "true", "on")
        or config.get("distributed_type") == "MULTI_CPU"
        or bool(config.get("use_cpu"))
    )


def check_devices(kind: str, on_cpu: bool, world_size: int) -> None:
    """Rejects the cases in which Accelerate would silently do something else than was asked."""
    if on_cpu and kind in SHARDED:
        raise LaunchError(
            f"Accelerate ignores `distributed_type: {kind}` on CPUs; request GPUs under "
            "`resources:`, or use `distributed_type: MULTI_CPU`"
        )
    if world_size > 1 and not on_cpu and subprocess.call([sys.executable, "-c", GPU_PROBE]) != 0:
        raise LaunchError(
            "PyTorch cannot use this worker's GPUs, so each rank would train alone; install a "
            "build of torch that fits the node's driver, or set ACCELERATE_USE_CPU=true"
        )


def install_guard(directory: Path) -> str:
    """Returns the shell statement that makes a rank's Python load `accelerate_guard.py`."""
    guard = directory / "guard"
    guard.mkdir()
    shutil.copyfile(Path(__file__).with_name("accelerate_guard.py"), guard / "sitecustomize.py")

    paths = filter(None, [str(guard), os.environ.get("PYTHONPATH")])
    return export("PYTHONPATH", os.pathsep.join(paths))


def topology(ranks: LocalRanks) -> dict[str, Any]:
    address = ranks.master_addr
    return {
        "compute_environment": "LOCAL_MACHINE",
        "num_machines": ranks.nodes,
        "num_processes": ranks.world_size,
        "machine_rank": ranks.node_rank,
        "main_process_ip": f"[{address}]" if ":" in address else address,
        "main_process_port": ranks.master_port,
        "rdzv_backend": "static",
        "same_network": True,
        "gpu_ids": "all",
    }
