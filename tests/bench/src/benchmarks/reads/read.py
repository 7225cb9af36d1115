"""Reads every file below a folder once, in two worker processes, and reports the files a second."""

import multiprocessing
import os
import sys
import time
from pathlib import Path

WORKERS = 2
BATCH_SIZE = 64


class Files:
    def __init__(self, paths: list[str]) -> None:
        self.paths = paths

    def __len__(self) -> int:
        return len(self.paths)

    def __getitem__(self, index: int) -> int:
        return read(self.paths[index])


def read(path: str) -> int:
    with open(path, "rb") as file:
        return len(file.read())


def main(folder: str, reader: str) -> None:
    paths = sorted(str(path) for path in Path(folder).glob("*/*"))
    if reader == "torch":
        from torch.utils.data import DataLoader

        loader = DataLoader(Files(paths), batch_size=BATCH_SIZE, shuffle=True, num_workers=WORKERS)
        started = time.perf_counter()
        count = sum(len(batch) for batch in loader)
    else:
        started = time.perf_counter()
        with multiprocessing.Pool(WORKERS) as pool:
            count = len(pool.map(read, paths, BATCH_SIZE))
    seconds = time.perf_counter() - started

    with open(os.environ["RUNYARD_OUTPUT"], "a") as output:
        print(f"files={count}\nrate={count / seconds}", file=output)


if __name__ == "__main__":
    main(*sys.argv[1:])
