"""Writes the results files in this directory. Needs pandas, polars and pyarrow.

Most hold the table `ROWS`, which ../evaluation/formats.rs also has as CSV.
"""

import datetime
import decimal
import os
import pathlib

import pandas as pd
import polars as pl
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


def write_pandas() -> None:
    frame = pd.DataFrame(ROWS)
    typed = frame.astype({"latency": "float32", "city": "category", "y_true": "Int8"})
    for codec in ["snappy", "zstd", "gzip", "lz4", "brotli"]:
        typed.to_parquet(f"pandas-{codec}.parquet", compression=codec, index=False)
    frame.set_index("id").to_parquet("pandas-named-index.parquet")
    frame.set_index("id").rename_axis(None).to_parquet("pandas-index.parquet")
    frame.drop(columns="id").to_parquet("pandas-range-index.parquet")
    for orient in ["records", "split", "columns", "index", "table"]:
        frame.to_json(f"pandas-{orient}.json", orient=orient)


def write_pyarrow() -> None:
    encodings = {
        "id": "DELTA_BYTE_ARRAY",
        "city": "DELTA_LENGTH_BYTE_ARRAY",
        "y_true": "DELTA_BINARY_PACKED",
        "latency": "BYTE_STREAM_SPLIT",
    }
    for version in ["1.0", "2.0"]:
        pq.write_table(
            pa.table(ROWS),
            f"pyarrow-pages-{version[0]}.parquet",
            compression="none",
            use_dictionary=False,
            column_encoding=encodings,
            data_page_version=version,
            row_group_size=3,
            store_schema=False,
            write_statistics=False,
        )
    types = {
        "id": pa.array([2**64 - 1, 7], pa.uint64()),
        "half": pa.array([0.1, -2.5]).cast(pa.float16()),
        "price": [decimal.Decimal("-0.05"), decimal.Decimal("12.30")],
        "day": [datetime.date(2024, 2, 29), datetime.date(1969, 12, 31)],
        "at": pa.array([1714564800500, 0], pa.timestamp("ms")),
        "nothing": pa.nulls(2),
    }
    pq.write_table(pa.table(types), "pyarrow-types.parquet", store_schema=False)


def write_nested() -> None:
    rows = [
        {
            "id": "a",
            "tags": ["x", 'y"'],
            "grid": [[1], [], [2, None]],
            "judge": {"score": 0.5, "votes": [1]},
        },
        {"id": "b", "tags": [], "grid": None, "judge": {"score": None, "votes": []}},
        {"id": "c", "tags": None, "grid": [None], "judge": None},
    ]
    pq.write_table(
        pa.Table.from_pylist(rows), "pyarrow-nested.parquet", store_schema=False
    )
    pl.DataFrame(rows).write_parquet("polars-nested.parquet")
    pl.DataFrame(rows).write_ndjson("polars-nested.jsonl")


def write_long() -> None:
    """Writes more rows than one batch of the reader, in several pages and row groups."""
    rows = range(2500)
    table = pa.table(
        {
            "id": [f"{row:04}" for row in rows],
            "steps": [[row % 7] * (row % 3) for row in rows],
        }
    )
    pq.write_table(
        table,
        "pyarrow-long.parquet",
        compression="zstd",
        use_dictionary=["steps.list.element"],
        column_encoding={"id": "DELTA_BYTE_ARRAY"},
        row_group_size=2048,
        data_page_size=1,
        write_batch_size=700,
    )


if __name__ == "__main__":
    os.chdir(pathlib.Path(__file__).parent)
    write_pandas()
    write_pyarrow()
    write_nested()
    write_long()
    pl.DataFrame(ROWS).cast(
        {"latency": pl.Float32, "city": pl.Categorical}
    ).write_parquet("polars.parquet")
