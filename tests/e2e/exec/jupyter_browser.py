"""Does what a browser does with the JupyterLab at $LINK: saves a notebook and runs two cells."""

import json
import os
import urllib.error
import urllib.request
import uuid

from websockets.sync.client import connect

base, token = os.environ["LINK"].split("/lab?token=")
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def call(method, path, body, token=token):
    headers = {"Authorization": f"token {token}"}
    request = urllib.request.Request(base + path, json.dumps(body).encode(), headers, method=method)
    return json.load(opener.open(request))


def run_until_printed(socket, code):
    header = {"msg_id": uuid.uuid4().hex, "msg_type": "execute_request", "session": "test", "version": "5.3"}
    content = {"code": code, "silent": False}
    socket.send(json.dumps({"channel": "shell", "header": header, "parent_header": {}, "metadata": {}, "content": content}))
    while (message := json.loads(socket.recv(120)))["msg_type"] != "stream":
        pass
    return message["content"]["text"]


try:
    call("POST", "/api/kernels", {}, token="wrong")
    raise SystemExit("the server needs no token")
except urllib.error.HTTPError as error:
    assert error.code == 403, error

cell = {"id": "a", "cell_type": "markdown", "source": "an idea", "metadata": {}}
notebook = {"nbformat": 4, "nbformat_minor": 5, "metadata": {}, "cells": [cell]}
call("PUT", "/api/contents/idea.ipynb", {"type": "notebook", "content": notebook})

kernel = call("POST", "/api/kernels", {})["id"]
address = f"{base.replace('http', 'ws')}/api/kernels/{kernel}/channels?token={token}"
with connect(address, proxy=None, open_timeout=120) as socket:
    print(run_until_printed(socket, "import os, time; print(os.environ['RUNYARD_STAGE'] + ' ' + str(6 * 7))").strip())
    run_until_printed(socket, "print('begun', flush=True); time.sleep(14); os.system('echo yes > cell-ended')")
