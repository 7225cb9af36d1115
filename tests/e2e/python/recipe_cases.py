"""Generated inputs for each recipe of the metrics guide.

Each function writes a test set below `test` and a model's predictions below `out`. It returns the figure that the tool gives when it is called
once on everything, without the recipe's code. Only the predictions depend on `error`, which is roughly the share of wrong answers.
"""

import contextlib
import io
import json
import math
from collections.abc import Callable
from datetime import date, timedelta
from pathlib import Path
from random import Random
from typing import Any

import jiwer
import numpy as np
import pandas as pd
import pytrec_eval
import sacrebleu
from PIL import Image
from pycocotools.coco import COCO
from pycocotools.cocoeval import COCOeval
from seqeval.metrics import f1_score
from sklearn.metrics import jaccard_score, log_loss, mean_absolute_error

EXAMPLES = 600


def write_rows(path: Path, **columns: list[Any]) -> None:
    rows = ({"id": f"{i:04}", **{name: values[i] for name, values in columns.items()}} for i in range(EXAMPLES))
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def sentences(error: float) -> tuple[list[str], list[str]]:
    """Returns references, and answers with deleted, replaced and inserted words. The first answer is empty."""
    data, model = Random(1), Random(error)
    truth = [[f"w{data.randrange(500)}" for _ in range(data.randint(4, 20))] for _ in range(EXAMPLES)]
    found = [[model.choice(["", "été", f'{word} "uh,"']) if model.random() < error else word for word in words] for words in truth]
    found[0] = []
    return [" ".join(words) for words in truth], [" ".join(words) for words in found]


def detection(test: Path, out: Path, error: float) -> float:
    data, model = Random(1), Random(error)
    truth: list[dict[str, object]] = []
    found = []
    for image in range(EXAMPLES):
        # Some images have no object.
        for _ in range(data.randrange(3)):
            x, y, size = data.randrange(400), data.randrange(400), data.randint(20, 120)
            shared = {"image_id": image, "category_id": data.choice([1, 1, 1, 2])}
            truth.append({**shared, "id": len(truth) + 1, "bbox": [x, y, size, size], "area": size**2, "iscrowd": 0})
            found.append({**shared, "bbox": [x + model.gauss(0, error * size), y, size, size], "score": model.random()})
    images = [{"id": image} for image in range(EXAMPLES)]
    (test / "instances.json").write_text(json.dumps({"images": images, "annotations": truth, "categories": [{"id": 1}, {"id": 2}]}))
    (out / "detections.json").write_text(json.dumps(found))

    with contextlib.redirect_stdout(io.StringIO()):
        annotations = COCO(test / "instances.json")
        coco = COCOeval(annotations, annotations.loadRes(found), "bbox")
        coco.evaluate()
        coco.accumulate()
        coco.summarize()
    return float(coco.stats[0])


def segmentation(test: Path, out: Path, error: float) -> float:
    random = np.random.default_rng(1)
    truth = random.choice([0, 1, 2, 255], (EXAMPLES, 8, 8), p=[0.7, 0.2, 0.04, 0.06])
    found = np.where(random.random(truth.shape) < error, random.integers(3, size=truth.shape), truth % 255)
    for folder, masks in [(test / "masks", truth), (out / "masks", found)]:
        folder.mkdir(exist_ok=True)
        for i, mask in enumerate(masks):
            Image.fromarray(mask.astype(np.uint8)).save(folder / f"{i}.png")
    return float(jaccard_score(truth[truth != 255], found[truth != 255], average="macro"))


def translation(_test: Path, out: Path, error: float) -> float:
    truth, found = sentences(error)
    write_rows(out / "translations.jsonl", y_true=truth, y_pred=found, cluster_id=[f"document{i // 50}" for i in range(EXAMPLES)])
    return float(sacrebleu.corpus_bleu(found, [truth]).score)


def entities(_test: Path, out: Path, error: float) -> float:
    data, model = Random(1), Random(error)
    spans = [["O"], ["O", "O"], ["B-PER", "I-PER"], ["B-LOC"]]
    truth = [[tag for span in data.choices(spans, k=data.randint(1, 8)) for tag in span] for _ in range(EXAMPLES)]
    found = [[model.choice(["O", "B-LOC", "I-PER"]) if model.random() < error else tag for tag in tags] for tags in truth]
    write_rows(out / "tags.jsonl", y_true=truth, y_pred=found, cluster_id=[i // 6 for i in range(EXAMPLES)])
    return float(f1_score(truth, found))


def retrieval(test: Path, out: Path, error: float) -> float:
    data, model = Random(1), Random(error)
    truth = {f"q{i}": {f"d{d}": data.randint(1, 2) for d in data.sample(range(20), 3)} for i in range(EXAMPLES)}
    found = {query: {f"d{d}": model.gauss(grades.get(f"d{d}", 0), 5 * error) for d in range(20)} for query, grades in truth.items()}
    del found[model.choice(list(found))]
    (test / "qrels.txt").write_text("".join(f"{query} 0 {d} {grade}\n" for query in truth for d, grade in truth[query].items()))
    (out / "run.txt").write_text("".join(f"{query} Q0 {d} 0 {score} run\n" for query in found for d, score in found[query].items()))

    scores = pytrec_eval.RelevanceEvaluator(truth, {"ndcg_cut.10"}).evaluate(found)
    return math.fsum(score["ndcg_cut_10"] for score in scores.values()) / EXAMPLES


def perplexity(_test: Path, out: Path, error: float) -> float:
    data, model = Random(1), Random(error)
    documents = [[data.uniform(0.01, 0.5) * (1 - error * model.random()) for _ in range(data.randint(5, 80))] for _ in range(EXAMPLES)]
    texts = ["word " * len(document) for document in documents]
    write_rows(out / "logprobs.jsonl", text=texts, logprobs=[[math.log(p) for p in document] for document in documents])

    probabilities = [p for document in documents for p in document]
    return float(log_loss([1] * len(probabilities), probabilities, labels=[0, 1]))


def speech(_test: Path, out: Path, error: float) -> float:
    truth, found = sentences(error)
    write_rows(out / "transcripts.jsonl", y_true=truth, y_pred=found, speaker=[i % 30 for i in range(EXAMPLES)])
    return float(jiwer.wer(truth, found))


def forecasting(_test: Path, out: Path, error: float) -> float:
    data, model = Random(1), Random(error)
    truth = [data.randrange(200) for _ in range(EXAMPLES)]
    found = [model.gauss(sales, 100 * error) for sales in truth]
    days = [date(2024, 1, 1) + timedelta(i // 2) for i in range(EXAMPLES)]
    pd.DataFrame({"store": [1, 2] * (EXAMPLES // 2), "day": days, "y_true": truth, "y_pred": found}).to_csv(out / "forecasts.csv", index=False)
    return float(mean_absolute_error(truth, found) / np.mean(truth))


CASES: dict[str, Callable[[Path, Path, float], float]] = {
    case.__name__: case for case in [detection, segmentation, translation, entities, retrieval, perplexity, speech, forecasting]
}
