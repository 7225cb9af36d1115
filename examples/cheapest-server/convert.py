"""Converts a published SmolLM2 model to a 16-bit GGUF file. For other models, use convert_hf_to_gguf.py from llama.cpp's repository."""

import json
import os
from pathlib import Path

import gguf
import numpy
import safetensors

source = Path(os.environ["RUNYARD_INPUT_MODEL"])
config = json.loads((source / "config.json").read_text())
tokenizer = json.loads((source / "tokenizer.json").read_text())

Path("out").mkdir(exist_ok=True)
writer = gguf.GGUFWriter("out/model.gguf", "llama")
writer.add_file_type(gguf.LlamaFileType.MOSTLY_F16)
writer.add_block_count(config["num_hidden_layers"])
writer.add_context_length(config["max_position_embeddings"])
writer.add_embedding_length(config["hidden_size"])
writer.add_feed_forward_length(config["intermediate_size"])
writer.add_head_count(config["num_attention_heads"])
writer.add_head_count_kv(config["num_key_value_heads"])
writer.add_layer_norm_rms_eps(config["rms_norm_eps"])
writer.add_rope_freq_base(config["rope_theta"])

vocabulary = tokenizer["model"]["vocab"]
tokens = sorted(vocabulary, key=vocabulary.get)
special = {token["content"] for token in tokenizer["added_tokens"]}
writer.add_tokenizer_model("gpt2")
writer.add_tokenizer_pre("smollm")
writer.add_token_list(tokens)
writer.add_token_types([gguf.TokenType.CONTROL if token in special else gguf.TokenType.NORMAL for token in tokens])
gguf.SpecialVocab(source, load_merges=True).add_to_gguf(writer)

names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
head_size = config["hidden_size"] // config["num_attention_heads"]
for name, stored in sorted(safetensors.deserialize((source / "model.safetensors").read_bytes())):
    # NumPy has no bfloat16, which is the upper half of a float32.
    tensor = (numpy.frombuffer(stored["data"], "uint16").astype("uint32") << 16).view("float32").reshape(stored["shape"])
    if name.endswith(("q_proj.weight", "k_proj.weight")):
        # For rotary embeddings, llama.cpp pairs a head's adjacent rows, and transformers its two halves.
        tensor = tensor.reshape(-1, 2, head_size // 2, tensor.shape[1]).swapaxes(1, 2).reshape(tensor.shape)
    writer.add_tensor(names.get_name(name, try_suffixes=[".weight"]), tensor if tensor.ndim == 1 else tensor.astype("float16"))

writer.write_header_to_file()
writer.write_kv_data_to_file()
writer.write_tensors_to_file()
writer.close()
