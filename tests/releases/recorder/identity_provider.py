"""Logs in through a mock OpenID Connect provider. The test runs this file too, which prints the login's token.

Usage: identity_provider.py BINARY ADDRESS CA_FILE SUBJECT NAME GROUP
"""

import base64
import contextlib
import hmac
import json
import re
import ssl
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

# The issuer is part of a recorded user's identity, so its port is fixed. It is below those that Linux assigns.
HOST, PORT = "127.0.0.1", 24893
ISSUER = f"http://{HOST}:{PORT}"
CLIENT_ID = "runyard"
CLIENT_SECRET = "test-only-client-secret"
DISCOVERY = {
    "issuer": ISSUER,
    "authorization_endpoint": f"{ISSUER}/authorize",
    "token_endpoint": f"{ISSUER}/token",
    "jwks_uri": f"{ISSUER}/keys",
    "response_types_supported": ["code"],
    "subject_types_supported": ["public"],
    "id_token_signing_alg_values_supported": ["HS256"],
}


class Provider(BaseHTTPRequestHandler):
    """Keeps no state: a login's code is its ID token."""

    def do_GET(self) -> None:
        self.reply({"keys": []} if self.path == "/keys" else DISCOVERY)

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        self.reply({"access_token": "unused", "token_type": "Bearer", "id_token": form["code"]})

    def reply(self, document: object) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing."""


@contextlib.contextmanager
def running_provider() -> Iterator[None]:
    with ThreadingHTTPServer((HOST, PORT), Provider) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def id_token(claims: dict[str, object]) -> str:
    """Signs with the client secret, so a login works only if the coordinator can decrypt its copy."""

    def encode(part: bytes) -> str:
        return base64.urlsafe_b64encode(part).decode().rstrip("=")

    claims = {"iss": ISSUER, "aud": CLIENT_ID, "iat": 0, "exp": 99_999_999_999, **claims}
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return f"{signed}.{encode(hmac.digest(CLIENT_SECRET.encode(), signed.encode(), 'sha256'))}"


def find(pattern: str, text: str) -> str:
    """Returns the pattern's first match."""
    match = re.search(pattern, text)
    if not match:
        raise RuntimeError(f"no {pattern} in: {text}")
    return match[0]


def log_in(binary: str, address: str, ca_file: str, subject: str, name: str, group: str) -> str:
    """Runs `runyard login --sso`, acts as its user's browser, and returns the token that it saves."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(ca_file)

    def get(path: str, cookie: str = "") -> tuple[str, str]:
        """Returns a redirect's query or a page, and the first cookie. A redirect may lead to the recorded address."""
        with contextlib.closing(HTTPSConnection(address, context=tls, timeout=60)) as connection:
            connection.request("GET", path, headers={"Cookie": cookie})
            response = connection.getresponse()
            page = response.read().decode()
            if response.status not in (200, 303):
                raise RuntimeError(f"{path} answered {response.status}: {page}")
            query = urlsplit(response.headers.get("Location", "")).query
            return query or page, response.headers.get("Set-Cookie", "").split(";")[0]

    command = [binary, "login", "--sso", address, "--ca-file", ca_file]
    with running_provider(), tempfile.TemporaryDirectory() as home:
        env = {"HOME": home, "XDG_CONFIG_HOME": home}
        with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as cli:
            printed = ""
            for line in cli.stderr or ():
                printed += line
                if "/sso/start" in line:
                    break
            query, cookie = get(find(r"/sso/start\S*", printed))
            request = dict(parse_qsl(query))
            code = id_token({"sub": subject, "preferred_username": name, "groups": [group], "nonce": request["nonce"]})
            page, _ = get(f"/sso/callback?{urlencode({'state': request['state'], 'code': code})}", cookie)
            _, printed = cli.communicate(find(r'(?<=id="code">)[^<]+', page) + "\n")
        saved = "".join(path.read_text() for path in Path(home).rglob("*.toml"))
    return find(r"runyard_[0-9a-f]{16}_[0-9a-f]{40}", saved or printed)


if __name__ == "__main__":
    print(log_in(*sys.argv[1:]))
