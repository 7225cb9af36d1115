"""Points, labelled by whether they lie outside a circle."""

import torch


def points(count, seed):
    x = torch.randn(count, 2, generator=torch.Generator().manual_seed(seed))
    return x, (x.norm(dim=1) > 1.2).long()


def holdout():
    return points(2000, seed=2)
