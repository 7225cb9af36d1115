"""Asks `chat` and `base` in a loop and polls all three models as a monitor does, until the file `enough` exists.

The file `revision` has the revision of the last answer of `chat`. The first failed request is in the file `failure`.
"""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from urllib.request import Request, urlopen

import openai

gateway, key = sys.argv[1:]
client = openai.OpenAI(base_url=f"{gateway}/v1", api_key=key, max_retries=0)


def ask(model: str) -> None:
    response = client.chat.completions.with_raw_response.create(model=model, messages=[{"role": "user", "content": "Hello"}], max_tokens=2)
    assert response.parse().model == model, response.text
    if model == "chat":
        Path("revision.new").write_text(response.headers["x-runyard-revision"])
        Path("revision.new").replace("revision")


def poll(path: str) -> None:
    with urlopen(Request(f"{gateway}/{path}", headers={"authorization": f"Bearer {key}"}), timeout=120) as response:
        response.read()


def repeat(action: Callable[[], None]) -> None:
    while not Path("enough").exists() and not Path("failure").exists():
        try:
            action()
        except Exception as error:
            Path("failure").write_text(f"{action}: {error!r}")
            raise
        time.sleep(0.5)


actions: list[Callable[[], None]] = [partial(ask, model) for model in ("chat", "base")]
actions += [partial(poll, f"{model}/{path}") for model in ("chat", "base", "older") for path in ("health", "metrics")]
with ThreadPoolExecutor(len(actions)) as pool:
    list(pool.map(repeat, actions))
