"""Answers POST /predict {"instances": [{"origin": …, "dest": …, "distance": …}]} with {"predictions": […]}."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from model import Model

MODEL = Model.load(Path(os.environ["RUNYARD_MODEL"]))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self.answer(200, {"ready": True})

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length") or 0))
        try:
            flights = json.loads(body)["instances"]
            minutes = [MODEL.predict(row["origin"], row["dest"], row["distance"]) for row in flights]
        except (KeyError, TypeError, ValueError) as error:
            self.answer(400, {"error": f"invalid request: {error!r}"})
            return
        self.answer(200, {"predictions": minutes})

    def answer(self, status: int, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Logs no line for a request."""


ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
