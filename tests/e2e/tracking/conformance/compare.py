"""Sends the requests of calls.py to Runyard and to `mlflow server`, and prints every difference."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time

import calls
import requests

# Fields whose values differ by nature. Only their presence and type are compared.
VARYING = re.compile(r"creation_time|last_update|next_page_token|^message$|^user_id$")
# Fields of the real server that the client does not need, and that Runyard omits.
OMITTED = {"sqlstate", "error_class", "workspace", "effective_trace_archival_retention"}
# Lists without a defined order.
UNORDERED = {"tags", "params", "aliases", "dataset_inputs", "latest_versions"}


class Server:
    """Records the masked responses of one server."""

    def __init__(self, uri, token=None, ca=True):
        self.uri, self.ca, self.session = uri, ca, requests.Session()
        self.session.trust_env = False
        if token:
            self.session.auth = ("any", token)
        self.ids, self.responses = {}, []

    def __call__(self, method, path, body=None, /, **fields):
        where = "params" if method == "GET" else "json"
        content = {where: fields} if body is None else {"data": body}
        url = f"{self.uri}/api/2.0/{path if path.startswith('mlflow-') else 'mlflow/' + path}"
        response = self.session.request(method, url, verify=self.ca, **content)
        try:
            answer = response.json()
        except ValueError:
            answer = response.text
        self.responses.append([f"{method} {path} {fields}", response.status_code, answer])
        # Both servers order by creation time, in milliseconds.
        time.sleep(0.002)
        return answer

    def name(self, placeholder, value):
        """Masks the server's own ID `value` in all responses."""
        self.ids[value] = placeholder
        return value

    def mask(self, value, key=""):
        if VARYING.search(key):
            return type(value).__name__
        if isinstance(value, dict):
            return {k: self.mask(v, k) for k, v in value.items() if k not in OMITTED}
        if isinstance(value, list):
            items = [self.mask(item) for item in value]
            return sorted(items, key=canonical) if key in UNORDERED else items
        if isinstance(value, str):
            return re.sub(r"(m-)?[0-9a-f]{32}", lambda id: self.ids.get(id[0], id[0]), value)
        return value


def canonical(value):
    return json.dumps(value, sort_keys=True)


def differences(path, ours, real):
    if path.endswith("data.metrics") and isinstance(ours, list) and isinstance(real, list):
        ours, real = (sorted(side, key=lambda point: point["key"]) for side in (ours, real))
    if isinstance(ours, dict) and isinstance(real, dict):
        for key in sorted(ours.keys() | real.keys()):
            yield from differences(f"{path}.{key}", ours.get(key), real.get(key))
    elif isinstance(ours, list) and isinstance(real, list) and len(ours) == len(real):
        for index, pair in enumerate(zip(ours, real)):
            yield from differences(f"{path}[{index}]", *pair)
    elif ours != real:
        yield path, ours, real


def start_real_server():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    env = {k: v for k, v in os.environ.items() if not k.startswith("MLFLOW_TRACKING")}
    env["MLFLOW_SERVER_ENABLE_JOB_EXECUTION"] = "false"
    command = [sys.executable, "-m", "mlflow", "server", "--port", str(port), "--workers", "1"]
    command += ["--backend-store-uri", "sqlite:///real.db"]
    with open("real.log", "w") as log:
        process = subprocess.Popen(command, env=env, stdout=log, stderr=log, start_new_session=True)
    while process.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return process, f"http://127.0.0.1:{port}"
        time.sleep(0.2)
    raise SystemExit("the MLflow server did not start; see real.log")


def main():
    names = ["URI", "TOKEN", "SERVER_CERT_PATH"]
    ours = Server(*(os.environ[f"MLFLOW_TRACKING_{name}"] for name in names))
    process, uri = start_real_server()
    try:
        real = Server(uri)
        calls.make_all(real)
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    calls.make_all(ours)
    count = 0
    for (call, *our), (_, *their) in zip(ours.responses, real.responses, strict=True):
        our, their = (
            {"status": status, "body": server.mask(body)}
            for server, (status, body) in [(ours, our), (real, their)]
        )
        for path, one, other in differences("", our, their):
            if not calls.is_intended(call, path):
                count += 1
                print(f"{ours.mask(call)[:150]}\n  {path}: ours {one!r}, real {other!r}")
    print(f"{len(ours.responses)} calls, {count} differences")
    sys.exit(count > 0)


main()
