"""Logs in through a mock OpenID Connect provider. The test runs this file too, which prints the login's token.

Usage: identity_provider.py ADDRESS CA_FILE SUBJECT NAME GROUP
"""

import base64
import contextlib
import hmac
import json
import ssl
import sys
import threading
from collections.abc import Iterator
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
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


def log_in(address: str, ca_file: str, subject: str, name: str, group: str) -> str:
    """Acts as a browser, and returns the token in its cookie."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(ca_file)

    def get(path: str, cookie: str = "") -> tuple[str, str]:
        """Returns a redirect's query and first cookie. Its target may be the recorded address, so it is not followed."""
        with contextlib.closing(HTTPSConnection(address, context=tls, timeout=60)) as connection:
            connection.request("GET", path, headers={"Cookie": cookie})
            response = connection.getresponse()
            if response.status != 303:
                raise RuntimeError(f"{path} answered {response.status}: {response.read().decode()}")
            return urlsplit(response.headers["Location"]).query, response.headers.get("Set-Cookie", "").split(";")[0]

    with running_provider():
        query, cookie = get("/sso/start")
        request = dict(parse_qsl(query))
        code = id_token({"sub": subject, "preferred_username": name, "groups": [group], "nonce": request["nonce"]})
        _, cookie = get(f"/sso/callback?{urlencode({'state': request['state'], 'code': code})}", cookie)
    return cookie.partition("=")[2]


if __name__ == "__main__":
    print(log_in(*sys.argv[1:]))
