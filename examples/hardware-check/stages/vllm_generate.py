"""Generates tokens with vLLM, from a tiny model with random weights, so that nothing is downloaded."""

import json
import os
from pathlib import Path

import gpu

CONFIG = {
    "architectures": ["LlamaForCausalLM"],
    "model_type": "llama",
    "vocab_size": 1024,
    "hidden_size": 256,
    "intermediate_size": 512,
    "num_hidden_layers": 2,
    "num_attention_heads": 4,
    "max_position_embeddings": 128,
}

# vLLM may start its engine by importing this file again.
if __name__ == "__main__":
    os.environ["VLLM_NO_USAGE_STATS"] = "1"
    import vllm

    gpu.report(versions={"vLLM": vllm.__version__})
    model = Path("tiny-model").resolve()
    model.mkdir()
    (model / "config.json").write_text(json.dumps(CONFIG))
    engine = vllm.LLM(model=str(model), load_format="dummy", skip_tokenizer_init=True, dtype="float16", enforce_eager=True, gpu_memory_utilization=0.3)
    answers = engine.generate({"prompt_token_ids": [1, 2, 3]}, vllm.SamplingParams(max_tokens=8, ignore_eos=True, detokenize=False))
    gpu.report(tokens=len(answers[0].outputs[0].token_ids))
