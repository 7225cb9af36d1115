"""Answers each GET with the digest of the model's weights, as read back from the GPU."""

import hashlib
import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import gpu

WEIGHTS = (Path(os.environ["RUNYARD_MODEL"]) / "weights.bin").read_bytes()
MEMORY = gpu.DeviceMemory(len(WEIGHTS))


class Handler(BaseHTTPRequestHandler):
    # The server has one thread, which an unused connection must not keep.
    timeout = 5

    def do_GET(self) -> None:
        body = hashlib.sha256(MEMORY.round_trip(WEIGHTS)).hexdigest().encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
