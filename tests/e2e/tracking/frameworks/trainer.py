"""Trains a tiny model with Hugging Face's Trainer, which reports to the loggers in the arguments."""

import sys

import torch
from transformers import (
    BertConfig,
    BertForSequenceClassification,
    Trainer,
    TrainingArguments,
)

torch.manual_seed(0)
config = BertConfig(vocab_size=8, hidden_size=8, num_hidden_layers=1, num_attention_heads=1, intermediate_size=8)
rows = [{"input_ids": [n % 8] * 4, "labels": n % 2} for n in range(16)]
arguments = TrainingArguments(
    output_dir="out",
    report_to=sys.argv[1:],
    max_steps=6,
    per_device_train_batch_size=4,
    logging_steps=1,
    eval_strategy="steps",
    eval_steps=3,
    save_strategy="no",
    disable_tqdm=True,
    use_cpu=True,
)
trainer = Trainer(model=BertForSequenceClassification(config), args=arguments, train_dataset=rows, eval_dataset=rows)
trainer.train()
print("expected", [entry["eval_loss"] for entry in trainer.state.log_history if "eval_loss" in entry][-1])
