"""Answers `/sample/SEED` with a language model's text, which depends only on that seed."""

import os
import uuid
from http.server import BaseHTTPRequestHandler, HTTPServer

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

INSTANCE = uuid.uuid4().hex

tokenizer = AutoTokenizer.from_pretrained(os.environ["RUNYARD_INPUT_BASE"])
model = AutoModelForCausalLM.from_pretrained(os.environ["RUNYARD_INPUT_BASE"])


def sample(seed: int) -> str:
    torch.manual_seed(seed)
    prompt = tokenizer("Once upon a time", return_tensors="pt")
    tokens = model.generate(**prompt, do_sample=True, max_new_tokens=8, pad_token_id=tokenizer.eos_token_id)
    return str(tokenizer.decode(tokens[0]))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        text = "ready" if self.path == "/health" else sample(int(self.path.removeprefix("/sample/")))
        self.send_response(200)
        self.send_header("Content-Length", str(len(text.encode())))
        self.send_header("Instance", INSTANCE)
        self.end_headers()
        self.wfile.write(text.encode())


print("instance", INSTANCE)
print("devices", os.environ["RUNYARD_DEVICES"])
HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
