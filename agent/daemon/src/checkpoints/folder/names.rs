//! Classifies the paths in a checkpoint directory by the naming conventions of training code.

/// What a file contributes to a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileRole {
    /// Tensors or other serialized training state.
    Weights,
    /// Any other file that a program may need to resume, such as `state.json`.
    Data,
    /// Settings, reports and pictures. They are saved with a checkpoint, but do not make one.
    Auxiliary,
    /// A file that grows while the stage runs. It is saved as far as it has been written.
    Log,
}

const WEIGHT_EXTENSIONS: &str = "pt pth ckpt safetensors bin pkl pickle npz npy h5 hdf5 keras msgpack distcp \
                       joblib tar pdparams pdopt onnx gguf nemo zip";
const AUXILIARY_EXTENSIONS: &str =
    "yaml yml toml md html png jpg jpeg gif svg pdf mp4 wav py sh jinja";
const AUXILIARY_WORDS: &str =
    "config args hparams metrics results history tokenizer tokens vocab merges";
const LOG_DIRS: &str = "runs logs wandb mlruns tensorboard lightning_logs";
const STEP_WORDS: &str = "checkpoint ckpt step steps epoch iter iteration update snapshot save";
const SHARD_WORDS: &str = "rank shard part rng_state random_states";

fn is_in(list: &str, word: &str) -> bool {
    list.split_ascii_whitespace().any(|listed| listed == word)
}

fn has_word(name: &str, list: &str) -> bool {
    name.split(|c: char| !c.is_ascii_alphabetic()).any(|word| is_in(list, word))
}

fn extension(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(_, extension)| extension)
}

pub(super) fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns the directory that contains `path`; the empty string at the top.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// Returns whether `path` is `dir` or lies below it.
pub(super) fn is_within(path: &str, dir: &str) -> bool {
    dir.is_empty()
        || path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns whether an entry is a work in progress that its writer will rename or remove.
pub(super) fn is_temporary(path: &str) -> bool {
    let name = file_name(path);
    // PyTorch's distributed checkpoints need `.metadata`.
    let is_hidden = name.starts_with('.') && !matches!(name, ".done" | ".metadata");
    (is_hidden && step_dir(parent(path)).is_none())
        || name.starts_with("tmp")
        || name.ends_with('~')
        || has_word(name, "tmp")
        || is_in("temp part partial incomplete lock", extension(name))
}

/// Returns the role of the file at `path`. A file that was renamed into place is never a log.
pub(super) fn role(path: &str, is_renamed: bool) -> FileRole {
    let name = file_name(path).to_ascii_lowercase();
    let extension = extension(&name);
    let is_outside_step_dir = step_dir(parent(path)).is_none();
    let is_log = name.contains("tfevents")
        || is_in("log out err wandb", extension)
        || (is_outside_step_dir && is_in("csv tsv jsonl", extension))
        || (is_outside_step_dir && has_word(&name, "log logs stdout stderr"));
    let is_in_logs = is_outside_step_dir && parent(path).split('/').any(|dir| is_in(LOG_DIRS, dir));

    if is_in(WEIGHT_EXTENSIONS, extension) {
        FileRole::Weights
    } else if is_log && !is_renamed {
        FileRole::Log
    } else if is_in(AUXILIARY_EXTENSIONS, extension)
        || has_word(&name, AUXILIARY_WORDS)
        || is_in_logs
    {
        FileRole::Auxiliary
    } else {
        FileRole::Data
    }
}

/// Returns the step directory, such as `checkpoint-500`, that is or contains the directory `dir`.
pub(super) fn step_dir(dir: &str) -> Option<&str> {
    let first_matching = |matches: fn(&str) -> bool| {
        let mut end = 0;
        dir.split('/').find_map(|name| {
            end += name.len() + 1;
            matches(name).then(|| &dir[..end - 1])
        })
    };
    first_matching(is_hf_checkpoint_name).or_else(|| first_matching(is_step_name))
}

/// Returns the step directory that contains a file, or `""` for the files outside all of them.
pub(super) fn step_group_of(path: &str) -> &str {
    step_dir(parent(path)).unwrap_or_default()
}

/// Returns whether `name` is what Hugging Face Trainer calls its checkpoints.
pub(super) fn is_hf_checkpoint_name(name: &str) -> bool {
    name.strip_prefix("checkpoint-").is_some_and(is_number)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether the text before some number in `name` ends with one of `words`.
fn is_numbered_by(name: &str, words: &str) -> bool {
    name.match_indices(|c: char| c.is_ascii_digit()).any(|(at, _)| ends_with(&name[..at], words))
}

fn ends_with(text: &str, words: &str) -> bool {
    let text = text.trim_end_matches(['-', '_', '=', '.']).to_ascii_lowercase();
    words.split_ascii_whitespace().any(|word| text.ends_with(word))
}

fn is_step_name(name: &str) -> bool {
    is_number(name) || is_numbered_by(name, STEP_WORDS)
}

/// Returns `path` with each number replaced by `#`, so that the files of successive saves compare
/// equal. Numbers that distinguish the shards of one save are kept.
pub(super) fn path_shape(path: &str) -> String {
    let mut shape = String::with_capacity(path.len());
    for name in path.split_inclusive('/') {
        let is_shard = name.contains("-of-") || name.ends_with(".distcp");
        let mut keeps_number = false;
        let mut in_number = false;
        for (at, c) in name.char_indices() {
            if c.is_ascii_digit() && !in_number {
                keeps_number = is_shard || ends_with(&name[..at], SHARD_WORDS);
                shape.extend((!keeps_number).then_some('#'));
            }
            in_number = c.is_ascii_digit();
            shape.extend((!in_number || keeps_number).then_some(c));
        }
    }
    shape
}

/// Returns the numbers in `path`, which order the step directories of one series.
pub(super) fn numbers_in(path: &str) -> Vec<u64> {
    path.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
}

/// Returns whether a file is named like the weights that Hugging Face libraries write first.
pub(super) fn is_model_file(path: &str) -> bool {
    let name = file_name(path);
    let is_named = ["pytorch_model", "adapter_model"].iter().any(|stem| name.starts_with(stem));
    is_named || (name.starts_with("model") && name.ends_with(".safetensors"))
}

/// Returns whether a file is named like a part of a finished model, from which no training resumes.
pub(super) fn is_model_export(path: &str) -> bool {
    is_model_file(path)
        || file_name(path) == "training_args.bin"
        || has_word(path, "final")
        || is_in("onnx gguf", extension(path))
}

/// Returns whether a file is written only when a score improves, and so not by every save.
pub(super) fn is_best_model(path: &str) -> bool {
    has_word(path, "best")
}

/// Returns whether a file is named like a checkpoint that needs no other file.
pub(super) fn is_self_contained(path: &str) -> bool {
    let name = file_name(path);
    let is_piece = ["model", "optim", "weights", "sched"].iter().any(|word| name.contains(word));
    name.ends_with(".ckpt") || (!is_piece && has_word(name, "last latest ckpt checkpoint snapshot"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_directories_are_found_at_any_depth() {
        for (dir, found) in [
            ("checkpoint-500/global_step500", Some("checkpoint-500")),
            ("1/checkpoint-5", Some("1/checkpoint-5")),
            ("checkpoints/checkpoint_3", Some("checkpoints/checkpoint_3")),
            ("é/000100/état", Some("é/000100")),
            ("lightning_logs/version_0/checkpoints", None),
            ("runs/Dec27_07-00-00_host", None),
            ("", None),
        ] {
            assert_eq!(step_dir(dir), found, "{dir}");
        }
    }

    #[test]
    fn shape_hides_step_numbers_and_keeps_shard_numbers() {
        assert_eq!(path_shape("v1/epoch=12-step=300.ckpt"), "v#/epoch=#-step=#.ckpt");
        assert_eq!(path_shape("step-5/rank_12.pt"), "step-#/rank_12.pt");
        assert_eq!(path_shape("model-01-of-02.safetensors"), "model-01-of-02.safetensors");
    }

    #[test]
    fn logs_and_settings_are_not_training_state() {
        for (path, expected) in [
            ("runs/a/events.out.tfevents.1.host", FileRole::Log),
            ("lightning_logs/version_0/metrics.csv", FileRole::Log),
            ("lightning_logs/version_0/checkpoints/last.ckpt", FileRole::Weights),
            ("config.json", FileRole::Auxiliary),
            ("step-1/rows.csv", FileRole::Data),
            ("state.json", FileRole::Data),
        ] {
            assert_eq!(role(path, false), expected, "{path}");
        }
        assert_eq!(role("rows.csv", true), FileRole::Data);
        assert!(
            is_temporary(".new") && is_temporary("tmp-checkpoint-5") && is_temporary("a.pt.tmp")
        );
        assert!(!is_temporary("step-1/.index") && !is_temporary("state/.metadata"));
    }
}
