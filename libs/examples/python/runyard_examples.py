"""Asks the evaluation's server. Needs only the standard library.

Each function returns the response's value if it is JSON, its text if it is text, and otherwise
the path of a file that holds it. The gate's page shows that file beside the example.
"""

from __future__ import annotations

import hashlib
import json
import mimetypes
import os
import re
import socket
import threading
import uuid
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener

__all__ = ["get", "post", "post_file", "post_form", "post_json"]

# How long a request may take. A script may assign another value.
TIMEOUT_SECONDS: float = 60

_OPENER = build_opener(ProxyHandler({}))
_SIGNATURES = {
    b"\x89PNG": ".png",
    b"\xff\xd8\xff": ".jpg",
    b"GIF8": ".gif",
    b"WEBP": ".webp",
    b"WAVE": ".wav",
    b"fLaC": ".flac",
    b"OggS": ".ogg",
    b"ID3": ".mp3",
}
# The types that `mimetypes` knows only on some hosts, or only by older names.
_TYPES = {".m4a": "audio/mp4", ".opus": "audio/ogg", ".weba": "audio/webm", ".dcm": "application/dicom"}
_TYPES.update({f".{name}": f"image/{name}" for name in ("avif", "bmp", "heic", "heif", "webp")})
_TYPES.update({f".{name}": f"audio/{name}" for name in ("aac", "flac", "ogg", "wav")})
# How each container declares a video track. Browsers record sound in them too.
_VIDEO_TRACKS = {"video/mp4": rb"hdlr.{8}vide", "video/webm": rb"V_(VP[89]|AV1|MPEG)"}


class NoAnswer(Exception):
    """The server did not answer in time."""


class _Returned(threading.local):
    """The last file that the server returned to this thread."""

    folder = Path()
    path: Path | None = None


_returned = _Returned()


def post_json(path: str, body: Any) -> Any:
    """Sends `body` as JSON."""
    return post(path, json.dumps(body).encode(), "application/json")


def post_form(path: str, fields: dict[str, Any]) -> Any:
    """Sends `fields` as a form."""
    return post(path, _encode_fields(fields).encode(), "application/x-www-form-urlencoded")


def post_file(path: str, file: str | Path, field: str = "file", fields: dict[str, Any] | None = None) -> Any:
    """Uploads `file` as the form field `field`, with any further `fields`."""
    boundary = uuid.uuid4().hex
    content = Path(file).read_bytes()
    kind = _TYPES.get(Path(file).suffix.lower()) or mimetypes.guess_type(str(file))[0] or "application/octet-stream"
    if kind in _VIDEO_TRACKS and not re.search(_VIDEO_TRACKS[kind], content, re.DOTALL):
        kind = kind.replace("video", "audio")
    parts = [(f'name="{_quote(name)}"', str(value).encode()) for name, value in (fields or {}).items()]
    header = f'name="{_quote(field)}"; filename="{_quote(Path(file).name)}"\r\nContent-Type: {kind}'
    parts.append((header, content))
    body = b"".join(f"--{boundary}\r\nContent-Disposition: form-data; {head}\r\n\r\n".encode() + data + b"\r\n" for head, data in parts)
    return post(path, body + f"--{boundary}--\r\n".encode(), f"multipart/form-data; boundary={boundary}")


def post(path: str, body: bytes, content_type: str = "application/octet-stream") -> Any:
    """Sends `body` as it is."""
    return _request("POST", path, body, {"Content-Type": content_type})


def get(path: str, fields: dict[str, Any] | None = None) -> Any:
    """Sends `fields` as the query of a GET request."""
    return _request("GET", f"{path}?{_encode_fields(fields)}" if fields else path, None, {})


def _encode_fields(fields: dict[str, Any]) -> str:
    return urlencode({name: "" if value is None else value for name, value in fields.items()})


def _quote(name: str) -> str:
    return name.replace('"', "%22").replace("\r", "%0D").replace("\n", "%0A")


def _request(method: str, path: str, body: bytes | None, headers: dict[str, str]) -> Any:
    if "RUNYARD_SERVER_URL" not in os.environ:
        raise SystemExit("error: there is no server to ask; give the stage `server:`, or `runyard evaluate` its --url")
    url = os.environ["RUNYARD_SERVER_URL"].rstrip("/") + "/" + path.lstrip("/")
    try:
        with _OPENER.open(Request(url, body, headers, method=method), timeout=TIMEOUT_SECONDS) as response:
            content, kind = response.read(), response.headers.get_content_type()
    except HTTPError as error:
        raise RuntimeError(f"{method} {path} returned {error.code}: {error.read(300).decode(errors='replace')}") from None
    except OSError as error:
        if isinstance(error.reason if isinstance(error, URLError) else error, socket.timeout):
            raise NoAnswer(f"{method} {path} got no answer within {TIMEOUT_SECONDS} s") from None
        raise

    if kind.startswith(("image/", "audio/", "video/")):
        return _save(content, kind)
    try:
        return json.loads(content.decode())
    except UnicodeDecodeError:
        return _save(content, kind)
    except ValueError:
        return content.decode()


def _save(content: bytes, kind: str = "") -> Path:
    """Stores a file in the evaluation's output, under a name that follows from its content."""
    endings = (ending for start, ending in _SIGNATURES.items() if content.startswith(start) or content.startswith(start, 8))
    ending = next(endings, None) or mimetypes.guess_extension(kind) or ".bin"
    path = _returned.folder / f"{hashlib.sha256(content).hexdigest()[:32]}{ending}"
    # Another thread may be reading an equal answer.
    partial = path.with_name(uuid.uuid4().hex)
    partial.write_bytes(content)
    partial.replace(path)
    _returned.path = path
    return path
