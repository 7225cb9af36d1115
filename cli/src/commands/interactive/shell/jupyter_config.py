"""Configures the JupyterLab of `runyard shell --jupyter`. Jupyter runs this file at its start."""

import os
import secrets
import shutil
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

from jupyter_server.serverapp import ServerApp


def free_port() -> int:
    """Returns a port that is free now. Jupyter tries the next ones if it has been taken since."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


def publish_address() -> ServerApp:
    """Waits until the server listens, and then writes its port and token for the CLI."""
    while not ServerApp.initialized() or not Path(ServerApp.instance().info_file).exists():
        time.sleep(0.1)
    server = ServerApp.instance()
    while True:
        with suppress(OSError), socket.create_connection(("127.0.0.1", server.port)):
            break
        time.sleep(0.1)

    unfinished = Path(os.environ["JUPYTER_RUNTIME_DIR"], "address.new")
    unfinished.write_text(f"{server.port} {server.identity_provider.token}\n")
    unfinished.rename(unfinished.with_suffix(""))
    return server


def report_busy_kernels() -> None:
    """Keeps a shell's stage from its idle timeout while a kernel runs a cell."""
    kernels = publish_address().kernel_manager
    while marker := os.environ.get("RUNYARD_IDLE_MARKER"):
        # The server's thread may add or remove a kernel meanwhile.
        with suppress(Exception):
            if any(kernel["execution_state"] == "busy" for kernel in kernels.list_kernels()):
                os.remove(marker)
        time.sleep(0.5)


config = get_config()  # type: ignore[name-defined]  # noqa: F821
config.ServerApp.ip = "127.0.0.1"
config.ServerApp.port = free_port()
config.ServerApp.base_url = "/"
config.ServerApp.allow_root = True
config.ServerApp.open_browser = False
config.LabApp.open_browser = False
# A login shell would lose the stage's PATH.
config.ServerApp.terminado_settings = {"shell_command": [shutil.which("bash") or "sh"]}
# Other stages and users of the host can reach the port.
config.IdentityProvider.token = secrets.token_hex(24)

# Jupyter may run this file more than once.
if not any(thread.name == "runyard" for thread in threading.enumerate()):
    threading.Thread(target=report_busy_kernels, name="runyard", daemon=True).start()
