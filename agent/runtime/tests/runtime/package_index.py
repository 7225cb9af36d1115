"""Serves stand-in packages on 127.0.0.1, and writes the port to argv[1].

Each index is at /NAME/simple. The index `private` needs the user `ci` and the password argv[2], and is
also a conda channel.
"""

import base64
import hashlib
import http.server
import io
import json
import os
import sys
import tarfile
import zipfile

WRITE_WHEEL = """
def write_wheel(target, name, version, origin, requires=()):
    module = name.replace("-", "_")
    info = f"{module}-{version}.dist-info/"
    metadata = f"Metadata-Version: 2.1\\nName: {name}\\nVersion: {version}\\n"
    files = {
        module + ".py": f"ID = '{version}@{origin}'\\n",
        info + "METADATA": metadata + "".join(f"Requires-Dist: {r}\\n" for r in requires),
        info + "WHEEL": "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n",
        info + "RECORD": "",
    }
    with zipfile.ZipFile(target, "w") as archive:
        for path, text in files.items():
            archive.writestr(zipfile.ZipInfo(path), text)
"""
exec(WRITE_WHEEL)

BACKEND = f"""import torch, zipfile
{WRITE_WHEEL}
def build_wheel(folder, config_settings=None, metadata_directory=None):
    name = "flash_attn-1.0-py3-none-any.whl"
    write_wheel(folder + "/" + name, "flash-attn", "1.0", torch.ID, ["einops"])
    return name
"""


def wheel(index, name, version, *requires):
    data = io.BytesIO()
    write_wheel(data, name, version, index, requires)
    FILES[index, name, f"{name.replace('-', '_')}-{version}-py3-none-any.whl"] = data.getvalue()


def archive(compression, files):
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:" + compression) as tar:
        for path, text in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return data.getvalue()


def source_package(index):
    """Adds flash-attn, whose build imports torch without declaring it."""
    project = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n"
    files = {"flash_attn-1.0/pyproject.toml": project, "flash_attn-1.0/backend.py": BACKEND}
    FILES[index, "flash-attn", "flash_attn-1.0.tar.gz"] = archive("gz", files)


def conda_package(index):
    """Adds `tool`, which has only an activation script."""
    record = {"name": "tool", "version": "1", "build": "0", "build_number": 0, "depends": []}
    script = "etc/conda/activate.d/tool.sh"
    files = {
        script: 'export TOOL_HOME="$CONDA_PREFIX/tool"\n',
        "info/files": script,
        "info/index.json": json.dumps(record),
    }
    data = archive("bz2", files)
    record.update(size=len(data), sha256=hashlib.sha256(data).hexdigest())
    listing = {"info": {"subdir": "noarch"}, "packages": {"tool-1-0.tar.bz2": record}}
    FILES[index, "noarch", "tool-1-0.tar.bz2"] = data
    FILES[index, "noarch", "repodata.json"] = json.dumps(listing).encode()


FILES = {}
wheel("main", "torch", "2.11.0")
wheel("main", "requests", "2.32.0")
wheel("main", "einops", "1.0")
wheel("main", "accelerate", "1.0", "torch")
source_package("main")
wheel("cu126", "torch", "2.9.0+cu126")
wheel("cu126", "requests", "2.28.1")
wheel("download.pytorch.org", "torch", "2.11.0+cu126")
wheel("download.pytorch.org", "requests", "2.28.1")
wheel("private", "inhouse", "1.0")
wheel("main", "inhouse", "9.0")
conda_package("private")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path = self.path.replace("%2B", "+").split("?")[0]
        index, kind, name = (path.strip("/").split("/") + ["", ""])[:3]
        login = base64.b64decode(self.headers.get("Authorization", "")[6:]).decode()
        files = {key: data for key, data in FILES.items() if key[0] == index}
        if kind in ("files", "noarch"):
            body = b"".join(data for key, data in files.items() if key[2] == name)
        else:
            link = '<a href="/{0}/files/{2}#sha256={3}">{2}</a>'
            found = [(key, data) for key, data in files.items() if key[1] == name]
            body = "".join(link.format(*k, hashlib.sha256(d).hexdigest()) for k, d in found).encode()
        status = 200 if body else 404
        if index == "private" and login != "ci:" + sys.argv[2]:
            status, body = 401, b""
        self.send_response(status)
        self.send_header("Content-Type", "text/html" if kind == "simple" else "application/octet-stream")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET

    def log_message(self, *arguments):
        pass


server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
with open(sys.argv[1] + ".new", "w") as file:
    file.write(str(server.server_port))
os.rename(sys.argv[1] + ".new", sys.argv[1])
server.serve_forever()
