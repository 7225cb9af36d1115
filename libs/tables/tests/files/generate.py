"""Writes the tables in this directory. Needs datasets, pandas and pyarrow.

Each entry of `same/` holds the table `ROWS`. Gates, checks and previews are all tested on them.
"""

import datetime
import decimal
import gzip
import json
import os
import pathlib
import shutil

import datasets
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

ROWS = {
    "id": ["a", "b", "c", "d"],
    "y_true": [1, 0, 1, 0],
    "y_pred": [1, 1, 1, 0],
    "latency": [0.1, 2.5, None, 1234.75],
    "fluent": [True, False, True, True],
    "city": ["Köln", "Paris", "Köln", "東京"],
}


def write_same() -> None:
    same = pathlib.Path("same")
    shutil.rmtree(same, ignore_errors=True)
    same.mkdir()
    frame = pd.DataFrame(ROWS)
    table = pa.table(ROWS)

    csv = frame.to_csv(index=False)
    lines = "".join(json.dumps(row) + "\n" for row in table.to_pylist())
    for name, content in {
        "plain.csv": csv.encode(),
        "spaces.csv": csv.replace(",", ", ").replace("Paris", '"Paris"').encode(),
        "excel.csv": (frame.to_csv(index=False, sep=";", decimal=",") + ";;;;;\n")
        .replace("\n", "\r\n")
        .encode("utf-8-sig"),
        "utf16.tsv": frame.to_csv(index=False, sep="\t").encode("utf-16"),
        "lines.json": lines.encode(),
        "list.json.gz": gzip.compress(json.dumps(table.to_pylist()).encode(), mtime=0),
        "lines.jsonl.zst": pa.compress(lines.encode(), "zstd", asbytes=True),
    }.items():
        (same / name).write_bytes(content)

    pq.write_table(table, same / "000000_0")
    pq.write_table(table, same / "pandas.parquet.gzip", compression="gzip")
    pq.write_table(
        table, same / "brotli.parquet", compression="brotli", data_page_version="2.0"
    )
    pq.write_to_dataset(
        table,
        same / "partitioned",
        partition_cols=["y_true"],
        basename_template="part-{i}.parquet",
    )
    (same / "partitioned/_SUCCESS").touch()

    frame.astype({"city": "category"}).to_feather(same / "lz4.feather")
    frame.to_feather(same / "zstd.feather", compression="zstd", chunksize=3)
    datasets.Dataset.from_dict(ROWS).save_to_disk(same / "saved")


def write_types() -> None:
    """Writes one table as Arrow and as Parquet, whose cells must be equal."""
    long_text = "more than twelve bytes"
    columns = {
        "unsigned": pa.array([2**64 - 1, 7, None], pa.uint64()),
        "small": pa.array([-3, 7, None], pa.int8()),
        "half": pa.array([0.1, -2.5, None]).cast(pa.float16()),
        "single": pa.array([0.1, float("nan"), None], pa.float32()),
        "price": [decimal.Decimal("-0.05"), decimal.Decimal("12.30"), None],
        "day": [datetime.date(2024, 2, 29), datetime.date(1969, 12, 31), None],
        "at": pa.array([1714564800500, 0, None], pa.timestamp("ms", "UTC")),
        "nothing": pa.nulls(3),
        "bytes": [b"\xff\x00", b"", None],
        "large": pa.array(["x", "", None], pa.large_string()),
        "view": pa.array([long_text, "short", None], pa.string_view()),
        "coded": pa.array(["x", "y", None]).dictionary_encode(),
        "grid": [[[1], [], [2, None]], [None], None],
        "pair": pa.array([[1.5, 2], [3, 4], [5, 6]], pa.list_(pa.float64(), 2)),
        "judge": [{"z": 'a"', "ok": True}, {"z": None, "ok": False}, None],
        "map": pa.array([[("k", 1)], [], None], pa.map_(pa.string(), pa.int32())),
    }
    table = pa.table(columns)
    pq.write_table(table, "types.parquet", store_schema=False)
    with pa.ipc.new_stream("types.arrow", table.schema) as writer:
        writer.write_table(table, max_chunksize=2)


def write_dictionary_deltas() -> None:
    options = pa.ipc.IpcWriteOptions(emit_dictionary_deltas=True)
    schema = pa.schema({"word": pa.dictionary(pa.int8(), pa.string())})
    with pa.ipc.new_stream("deltas.arrow", schema, options=options) as writer:
        for words in [["a"], ["a", "b"], ["c"]]:
            indexes = pa.array([len(words) - 1, 0], pa.int8())
            column = pa.DictionaryArray.from_arrays(indexes, words)
            writer.write_batch(pa.record_batch([column], schema))


def write_many_nulls() -> None:
    """Writes a few hundred bytes whose only cell would be a gigabyte of text."""
    count = 200_000_000
    nulls = pa.Array.from_buffers(pa.null(), count, [None])
    table = pa.table({"x": pa.FixedSizeListArray.from_arrays(nulls, count)})
    with pa.ipc.new_stream("many-nulls.arrow", table.schema) as writer:
        writer.write_table(table)


def write_range_index() -> None:
    frame = pd.DataFrame({"x": [5, 6, 7]}, pd.RangeIndex(10, 16, 2, name="id"))
    frame.to_parquet("range-index.parquet")
    table = pa.Table.from_pandas(frame)
    with pa.ipc.new_file("range-index.arrow", table.schema) as writer:
        writer.write_table(table, max_chunksize=2)


if __name__ == "__main__":
    os.chdir(pathlib.Path(__file__).parent)
    write_same()
    write_types()
    write_dictionary_deltas()
    write_many_nulls()
    write_range_index()
