"""Prints the quality with which an evaluation's server answers."""

import os
from http.client import HTTPConnection
from urllib.parse import urlsplit

connection = HTTPConnection(urlsplit(os.environ["RUNYARD_SERVER_URL"]).netloc)
connection.request("GET", "/quality")
print(connection.getresponse().read().decode().strip())
