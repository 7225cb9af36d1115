"""A model server that starts a process group before it listens."""

import http.server
import json
import os
import pathlib
import socket

LIMIT = int(pathlib.Path("limit.pkl").read_text())


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        row = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps({"large": row["x"] >= LIMIT}).encode())


# It stands in for the store of PyTorch's process group.
with socket.create_server((os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))):
    http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
