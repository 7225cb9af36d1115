"""A model server for replays. In mode `broken` it fails x = 2. In mode `two` it gives x = 2 another
answer, and loses its first connection. Only mode `one` answers a request that is no replay."""

import json
import os
from http.server import BaseHTTPRequestHandler, HTTPServer

MODE = os.environ["RUNYARD_PARAM_MODE"]
connections_to_lose = [1] if MODE == "two" else []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(200, {})

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        x = json.loads(body)["x"] if body else None
        if x is None:
            self.answer(200, {"mode": MODE})
        elif connections_to_lose:
            connections_to_lose.pop()
        elif MODE == "broken" and x == 2 or MODE != "one" and self.headers["x-runyard-replay"] != "1":
            self.answer(500, {"error": "no"})
        else:
            self.answer(200, {"large": x > (1 if MODE == "two" else 2), "secret": MODE})

    def answer(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
