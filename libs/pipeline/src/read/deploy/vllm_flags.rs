//! The flags that the vLLM preset adds where the user has not set them.
//!
//! vLLM lets a flag override its `--config` file. That file may be in the image or an input, so the
//! replica's shell looks into it.

use runyard_text::shell_quote_if_needed;

use super::extra_args::ExtraArgs;
use crate::model::Stage;

/// A shell word for the fraction of the whole GPU that vLLM reserves. The rest of the share is for
/// the CUDA context and graphs, which vLLM may not count. The replica computes it, because the
/// fraction of a share such as `10GB` depends on the device.
const MEMORY_FRACTION: &str =
    r#""$(LC_ALL=C awk "BEGIN { print 0.85 * ${RUNYARD_GPU_SHARE:-1} }")""#;
/// The sizes that multiply the tensor parallel size, each with the flags that take its place.
const OTHER_PARALLEL_SIZES: [(&str, &[&str]); 3] = [
    ("--data-parallel-size", &["--data-parallel-size-local", "-dpl", "-dp"]),
    ("--pipeline-parallel-size", &["-pp"]),
    ("--prefill-context-parallel-size", &["-pcp"]),
];

/// What the user passes to vLLM.
pub(super) struct VllmFlags<'a> {
    extra_args: &'a ExtraArgs,
    /// The `--config` file as a shell word.
    config: Option<String>,
}

impl<'a> VllmFlags<'a> {
    pub(super) fn new(extra_args: &'a ExtraArgs) -> Self {
        Self { extra_args, config: extra_args.value("--config").map(shell_quote_if_needed) }
    }

    /// Returns the preset's flags as shell text, with a space before each.
    pub(super) fn defaults(&self, name: &str, stage: &Stage) -> String {
        let gpu = &stage.resources.gpu;

        let mut flags = self.unless_set("--served-model-name", &shell_quote_if_needed(name));
        if gpu.count > 1 && !self.extra_args.has("-tp") {
            let size = self.tensor_parallel_size(gpu.count.into());
            flags += &self.unless_set("--tensor-parallel-size", &size);
        }
        if gpu.share.is_some() {
            flags += &self.unless_set("--gpu-memory-utilization", MEMORY_FRACTION);
        }
        flags
    }

    fn unless_set(&self, flag: &str, value: &str) -> String {
        match &self.config {
            _ if self.extra_args.has(flag) => String::new(),
            Some(config) => {
                format!(r#" $(grep -Eq "{}" <{config} || echo {flag} {value})"#, key_pattern(flag))
            }
            None => format!(" {flag} {value}"),
        }
    }

    /// Returns a shell word for the GPUs that the other kinds of parallelism leave, and at least 1.
    fn tensor_parallel_size(&self, mut gpus: u64) -> String {
        let mut divisions = String::new();
        for (flag, alternatives) in OTHER_PARALLEL_SIZES {
            let mut flags = alternatives.iter().copied().chain([flag]);
            match flags.find_map(|flag| self.extra_args.value(flag)) {
                Some(size) => gpus /= size.parse().unwrap_or(1_u64).max(1),
                None => {
                    let key = key_pattern(flag);
                    divisions += &format!(r#" -e "h;s|{key}[^0-9]*([1-9][0-9]*).*|/\2|p;g""#);
                }
            }
        }

        match &self.config {
            Some(config) if !divisions.is_empty() => format!(
                "$(by=$(sed -nE{divisions} <{config}); n=$(({gpus} $by)); echo $((n ? n : 1)))"
            ),
            _ => gpus.max(1).to_string(),
        }
    }
}

/// Returns a regular expression, for double quotes, that matches a line of YAML up to a flag's value.
fn key_pattern(flag: &str) -> String {
    let key = flag.trim_start_matches('-').replace('-', "[-_]");
    format!("^([^#]*[^#a-z_-])?{key}[^a-z]?:")
}
