"""Reports the host's software and the stage's user, who must be able to write where libraries do."""

import os
import platform
import re
import subprocess
import tempfile
from pathlib import Path

import gpu

release = Path("/etc/os-release")
name = re.search(r'^PRETTY_NAME="?([^"\n]+)', release.read_text(), re.MULTILINE) if release.exists() else None
gpu.report(
    system=f"{name[1] if name else 'unknown'}, Linux {platform.release()}, {platform.machine()}, Python {platform.python_version()}",
    user=subprocess.run(["id", "-un"], capture_output=True, text=True, check=False).stdout.strip(),
)

caches = ("HF_HOME", "TORCH_HOME", "TRITON_CACHE_DIR", "VLLM_CACHE_ROOT")
for variable, path in [("shared memory", "/dev/shm"), *((it, os.environ.get(it)) for it in ("HOME", "TMPDIR", *caches))]:
    try:
        if path:
            os.makedirs(path, exist_ok=True)
            tempfile.TemporaryFile(dir=path).close()
    except OSError as error:
        raise SystemExit(f"the stage's user cannot write to {variable}: {error}") from None
