"""Asks three models in turn and at once, and prints the tokens that their servers report, by key and model."""

import itertools
import json
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import openai
from openai.types.chat import ChatCompletionMessageParam

url, *keys = sys.argv[1:]
clients = {name: openai.OpenAI(base_url=url, api_key=key, max_retries=0) for name, key in zip(["app", "batch"], keys)}
models = [model.id for model in clients["app"].models.list()]
assert models == ["base", "chat", "older"], models
try:
    clients["app"].models.retrieve("missing")
    sys.exit("an unknown model was found")
except openai.NotFoundError as error:
    assert error.code == "model_not_found", error


def ask(model: str, key: str, stream: bool) -> tuple[str, str, int, int]:
    messages: list[ChatCompletionMessageParam] = [{"role": "user", "content": f"What is a {key}?"}]
    create = clients[key].chat.completions.create
    if stream:
        chunks = list(create(model=model, messages=messages, max_tokens=6, stream=True, stream_options={"include_usage": True}))
        served, usage = chunks[-1].model, chunks[-1].usage
    else:
        answer = create(model=model, messages=messages, max_tokens=4)
        served, usage = answer.model, answer.usage
    assert served == model and usage and usage.completion_tokens > 0, (model, served, usage)
    return key, model, usage.prompt_tokens, usage.completion_tokens


questions = list(itertools.product(models, clients, [False, True]))
answers = [ask(*question) for question in questions]
with ThreadPoolExecutor(len(questions)) as pool:
    answers += pool.map(lambda question: ask(*question), questions)

totals: dict[tuple[str, str], list[int]] = defaultdict(lambda: [0, 0, 0])
for key, model, prompt, completion in answers:
    totals[key, model] = [a + b for a, b in zip(totals[key, model], [1, prompt, completion])]
print(json.dumps([[*account, *counts] for account, counts in sorted(totals.items())]))
