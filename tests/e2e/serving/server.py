"""A model server whose answers depend on the parameter `mode`. SIGTERM ends it at once.

The query can override the mode's behaviour: `?sleep=SECONDS`, `?label=TEXT`. A request with
`?hold=1` is answered after one with `?release=1`, and later answers have `held`. `?crash=1` ends the server.
"""

import json
import os
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

MODE = os.environ["RUNYARD_PARAM_MODE"]
held = threading.Event()
released = threading.Event()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        self.rfile.read(int(self.headers.get("content-length", 0)))
        time.sleep(float(query.get("sleep", 0.15 if MODE == "slow" else 0)))
        if "crash" in query:
            os._exit(3)
        if "hold" in query:
            held.set()
            released.wait()
        answer = {"mode": MODE, "label": query.get("label", "cat"), "replica": os.environ["RUNYARD_REPLICA"]}
        body = json.dumps({**answer, "held": True} if held.is_set() else answer).encode()
        self.send_response(500 if MODE == "broken" and url.path != "/" else 200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        if "release" in query:
            released.set()

    do_POST = do_GET

    def log_message(self, *_):
        pass


ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
