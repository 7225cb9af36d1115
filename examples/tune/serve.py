"""Serves the classifier: GET /classify?x=0.5&y=0 returns the spiral arm of that point."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from predict import load

MODEL = load(Path(os.environ.get("RUNYARD_MODEL", "out")))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if url.path == "/ready":
            self.respond(200, {"ready": True})
        elif url.path == "/classify":
            self.classify(dict(parse_qsl(url.query)))
        else:
            self.respond(404, {"error": "unknown path; try /classify?x=0.5&y=0"})

    def classify(self, query: dict[str, str]) -> None:
        try:
            [arm] = MODEL.predict([[float(query["x"]), float(query["y"])]])
        except (KeyError, ValueError):
            self.respond(400, {"error": "`x` and `y` must be finite numbers"})
        else:
            self.respond(200, {"arm": int(arm)})

    def respond(self, status: int, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    address = (os.environ.get("HOST", "127.0.0.1"), int(os.environ.get("PORT", "8000")))
    ThreadingHTTPServer(address, Handler).serve_forever()
