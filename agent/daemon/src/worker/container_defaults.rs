//! Sets the variables that depend on what a container turns out to contain.

use std::ffi::OsString;

use runyard_text::shell_quote;

use super::gpu_numbers::GpuNumbers;
use super::library_setup::CacheDefault;
use super::shell_words::shell_script;

const FUNCTIONS: &str = r#"
exists() { for path; do [ ! -e "$path" ] || return 0; done; return 1; }
cache=${XDG_CACHE_HOME:-$HOME/.cache}
"#;

/// Wraps a container's command in a script that sets its cache directories and GPU numbers.
pub(super) fn with_container_defaults(
    argv: Vec<OsString>,
    caches: &[CacheDefault],
    gpus: Option<&GpuNumbers>,
) -> Vec<OsString> {
    let mut lines = Vec::new();
    // Moving the cache of an image that configures or ships one would hide its models.
    // `name` is a library's cache variable, and `default_patterns` match its default cache's files.
    for CacheDefault { name, default_patterns, variables } in caches {
        lines.push(format!(r#"if [ -z "${name}" ] && ! exists {default_patterns}; then"#));
        let unless_set = |(name, value): &(String, String)| {
            format!(r#"[ -n "${name}" ] || export {name}={}"#, shell_quote(value))
        };
        lines.extend(variables.iter().map(unless_set));
        lines.push("fi".into());
    }

    // NVIDIA's runtime can add every GPU to a container, whatever the agent asked for. Numbers
    // replace the UUIDs in `CUDA_VISIBLE_DEVICES` only if no other GPU's device file is visible.
    if let Some(gpus) = gpus {
        let files = gpus.other_gpu_files.iter().map(|file| shell_quote(&file.to_string_lossy()));
        let files = files.collect::<Vec<_>>().join(" ");
        lines.extend(gpus.variables.iter().map(|(name, value)| {
            let value = shell_quote(&value.to_string_lossy());
            format!("exists {files} || export {}={value}", name.display())
        }));
    }

    if lines.is_empty() {
        return argv;
    }
    shell_script(&format!("{FUNCTIONS}{}\nexec \"$@\"", lines.join("\n")), argv)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Prints the variables of a container with the given home, image variables and other GPU.
    fn shown(home: &Path, image: &[(&str, &str)], other_gpu: &str) -> String {
        let variables = [("HF_HOME", "/it's ours"), ("HF_HUB_CACHE", "/hub")];
        let variables = variables.map(|(name, value)| (name.into(), value.into())).into();
        let cache =
            CacheDefault { name: "HF_HOME", default_patterns: r#""$cache"/hf/*"#, variables };
        let gpus = GpuNumbers {
            uuids: Vec::new(),
            other_gpu_files: vec!["/no/such/gpu".into(), other_gpu.into()],
            variables: vec![("CUDA_VISIBLE_DEVICES".into(), "0".into())],
        };
        let show = ["/bin/sh", "-c", r#"printf %s "$HF_HOME|$HF_HUB_CACHE|$CUDA_VISIBLE_DEVICES""#];
        let argv = with_container_defaults(show.map(OsString::from).into(), &[cache], Some(&gpus));
        let mut command = std::process::Command::new(&argv[0]);
        command.args(&argv[1..]).env_clear().env("HOME", home).env("CUDA_VISIBLE_DEVICES", "GPU-a");
        let output = command.envs(image.iter().copied()).output().expect("it runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[test]
    fn container_defaults_yield_to_the_image_and_to_visible_gpus_of_others() {
        let home = tempfile::tempdir().expect("a folder");
        let home = home.path();
        assert_eq!(shown(home, &[], "/absent"), "/it's ours|/hub|0");
        assert_eq!(shown(home, &[("HF_HUB_CACHE", "/own")], "/dev/null"), "/it's ours|/own|GPU-a");
        assert_eq!(shown(home, &[("HF_HOME", "/models")], "/absent"), "/models||0");
        fs_err::create_dir_all(home.join(".cache/hf/model")).expect("made");
        assert_eq!(shown(home, &[], "/absent"), "||0");
    }
}
