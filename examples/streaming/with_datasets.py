"""Streams the pinned objects with Hugging Face `datasets`, and counts their characters."""

import glob
import json
import os
from pathlib import Path

from datasets import load_dataset

manifest = json.loads(Path(os.environ["RUNYARD_INPUT_DATA"], "manifest.json").read_text())
# `data_files` takes patterns.
urls = [glob.escape(file["url"]) for file in manifest["files"]]

rows = load_dataset("json", data_files=urls, split="train", streaming=True)
characters = sum(len(row["text"]) for row in rows)
Path(os.environ["RUNYARD_OUTPUT"]).write_text(f"characters={characters}\n")
