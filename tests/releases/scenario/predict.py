"""Serves the model's files, and predicts 1 for every request."""

import os
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer


class Predictor(SimpleHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        answer = b'{"prediction": 1}'
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)


os.chdir(os.environ["RUNYARD_MODEL"])
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Predictor).serve_forever()
