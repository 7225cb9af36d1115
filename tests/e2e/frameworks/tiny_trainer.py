"""Trains a tiny, randomly initialized BERT for 12 steps, with a checkpoint every 4."""

import os

import torch
from transformers import (
    BertConfig,
    BertForSequenceClassification,
    Trainer,
    TrainerCallback,
    TrainingArguments,
    set_seed,
)
from transformers.trainer_utils import get_last_checkpoint

BUG_AT_STEP = None


class Bug(TrainerCallback):
    def on_step_end(self, args, state, control, **kwargs):
        assert state.global_step != BUG_AT_STEP, "a bug"


set_seed(0)
config = BertConfig(vocab_size=32, hidden_size=8, num_hidden_layers=1, num_attention_heads=1, intermediate_size=8)
rows = [{"input_ids": ids, "label": int(ids[0]) % 2} for ids in torch.randint(32, (40, 6))]
arguments = TrainingArguments(
    "out",
    max_steps=12,
    save_steps=4,
    logging_steps=1,
    learning_rate=0.01,
    report_to="tensorboard",
    use_cpu=True,
    disable_tqdm=True,
)
trainer = Trainer(BertForSequenceClassification(config), arguments, train_dataset=rows, callbacks=[Bug])

os.makedirs("out", exist_ok=True)
checkpoint = get_last_checkpoint("out")
print(f"starting from {checkpoint}")
trainer.train(resume_from_checkpoint=checkpoint)
trainer.save_model()
