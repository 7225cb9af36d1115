//! Warns if a command that would use the workstation's GPUs in a shell gets none in its run.

use std::path::Path;

use runyard_client::{Client, CommandContext, request_once};
use runyard_proto::v1;

use super::source::RunSourceArgs;
use crate::commands::pipelines::code_search::{any_code, mentions};

#[rustfmt::skip]
const GPU_WORDS: &[&str] = &[
    "cuda", "nvidia", "torch", "torchrun", "tensorflow", "keras", "jax", "cupy", "cudf", "cuml", "paddle",
    "lightning", "fastai", "transformers", "sentence_transformers", "diffusers", "accelerate", "deepspeed",
    "trl", "axolotl", "unsloth", "ultralytics", "yolo", "vllm", "sglang", "llama_cpp",
];

pub(super) async fn warn(client: &Client, env: &CommandContext, source: &RunSourceArgs) {
    let names_library = |text: &str| mentions(text, GPU_WORDS);
    if !source.command.is_empty()
        && source.gpus.is_none()
        && env.is_workstation()
        && let Ok(nodes) = request_once(client.fleet().list_nodes(v1::ListNodesRequest {})).await
        && nodes.items.iter().any(|node| !node.devices.is_empty())
        && (names_library(&source.command.join(" ")) || any_code(Path::new("."), names_library))
    {
        env.printer
            .warn("warning: this run gets no GPU; add `--gpus 1` before `--` if it needs one");
    }
}
