"""Uses the parts of PyTorch and `datasets` that need sockets, processes or a compiler."""

import pathlib
import subprocess
import sys

import datasets
import torch


def all_reduce() -> None:
    torch.distributed.init_process_group("gloo")
    total = torch.ones(1)
    torch.distributed.all_reduce(total)
    assert total.item() == 2
    torch.distributed.destroy_process_group()


def train() -> None:
    # The timeout turns a hang into an error.
    loader = torch.utils.data.DataLoader(torch.ones(8), batch_size=4, num_workers=2, timeout=120)
    ones = torch.cat(list(loader))

    table = datasets.Dataset.from_dict({"x": [1, 2, 3, 4]})
    assert sum(table.map(lambda row: {"x": row["x"] * 2}, num_proc=2)["x"]) == 20

    # This operator returns its input, which PyTorch only warns about unless `CI` is set.
    library = torch.library.Library("own", "DEF")
    library.define("same(Tensor x) -> Tensor")
    library.impl("same", lambda x: x, "CPU")
    torch.library.register_fake("own::same")(torch.empty_like)
    limit = torch.compile(lambda x: torch.ops.own.same(x + 2).sum() + 1)(ones)

    subprocess.run(["torchrun", "--standalone", "--nproc-per-node=2", __file__, "rank"], check=True)
    pathlib.Path("limit.pkl").write_text(str(int(limit)))


if __name__ == "__main__":
    if sys.argv[1:] == ["rank"]:
        all_reduce()
    else:
        train()
