"""Writes images, audio and a `ClassLabel` as Hugging Face's `datasets` does. Needs pyarrow."""

import json

import pyarrow as pa
import pyarrow.parquet as pq

PNG, WAV = b"\x89PNG\r\n\x1a\n", b"RIFF\xff\0\0\0WAVE"
COLUMNS = {
    "image": [{"bytes": PNG + b"a", "path": None}, {"bytes": b"<svg/>", "path": "x/b.svg"}],
    "clips": [[{"bytes": WAV, "path": "a.wav"}], []],
    "raw": [PNG + b"r", b"word"],
    "size": [float("nan"), 2.5],
    "label": [0, 1],
}
pq.write_table(pa.table(COLUMNS), "media.parquet")

FEATURES = {"label": {"names": ["no", "yes"], "_type": "ClassLabel"}, "sign": {"dtype": "int64", "_type": "Value"}}
LABELS = pa.table({"x": [1, 2], "label": [-1, 1], "sign": [-1, 1]}, metadata={"huggingface": json.dumps({"info": {"features": FEATURES}})})
pq.write_table(LABELS, "class-label.parquet")
with pa.ipc.new_stream("class-label.arrow", LABELS.schema) as stream:
    stream.write_table(LABELS)
