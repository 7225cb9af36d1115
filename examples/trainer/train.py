"""Fine-tunes the top layers of a pretrained encoder to classify tickets."""

import argparse
import csv
from pathlib import Path

import torch
from transformers import (
    AutoModelForSequenceClassification,
    AutoTokenizer,
    Trainer,
    TrainingArguments,
    set_seed,
)
from transformers.trainer_utils import get_last_checkpoint


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", default="sentence-transformers/all-MiniLM-L6-v2")
    parser.add_argument("--data", type=Path, default=Path("data"))
    parser.add_argument("--out", type=Path, default=Path("out"))
    parser.add_argument("--steps", type=int, default=120)
    args = parser.parse_args()

    with (args.data / "train.csv").open(newline="", encoding="utf-8") as file:
        tickets = list(csv.DictReader(file))
    teams = sorted({ticket["team"] for ticket in tickets})

    set_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(args.base)
    model = AutoModelForSequenceClassification.from_pretrained(args.base, id2label=dict(enumerate(teams)))
    model.base_model.embeddings.requires_grad_(False)
    model.base_model.encoder.layer[:-2].requires_grad_(False)

    args.out.mkdir(exist_ok=True)
    trainer = Trainer(
        model=model,
        processing_class=tokenizer,
        train_dataset=[{**tokenizer(ticket["text"]), "label": teams.index(ticket["team"])} for ticket in tickets],
        args=TrainingArguments(
            output_dir=str(args.out),
            max_steps=args.steps,
            learning_rate=3e-4,
            logging_steps=10,
            save_steps=20,
            save_total_limit=2,
            use_cpu=not torch.cuda.is_available(),
        ),
    )
    checkpoint = get_last_checkpoint(args.out)
    print(f"starting from {checkpoint or args.base}")
    trainer.train(resume_from_checkpoint=checkpoint)
    trainer.save_model()


if __name__ == "__main__":
    main()
