"""Streams this node's share of the pinned objects with Ray Data, and counts their characters."""

import json
import os
from pathlib import Path

import ray
from pyarrow.fs import S3FileSystem

rank, nodes = int(os.environ["NODE_RANK"]), int(os.environ["NNODES"])
manifest = json.loads(Path(os.environ["RUNYARD_INPUT_DATA"], "manifest.json").read_text())
urls = [file["url"] for file in manifest["files"]][rank::nodes]

# Without a region, pyarrow would ask AWS for the bucket's.
bucket = S3FileSystem(
    access_key=os.environ["AWS_ACCESS_KEY_ID"],
    secret_key=os.environ["AWS_SECRET_ACCESS_KEY"],
    region=os.environ["AWS_REGION"],
    endpoint_override=os.environ["AWS_ENDPOINT_URL"],
)
ray.init(address="local", include_dashboard=False, num_cpus=1, object_store_memory=256 << 20)

rows = ray.data.read_json(urls, filesystem=bucket)
characters = sum(len(text) for batch in rows.iter_batches() for text in batch["text"])
Path(os.environ["RUNYARD_OUTPUT"]).write_text(f"characters_{rank}={characters}\n")
