//! Detects Container Device Interface (CDI) specifications on the host, through which container
//! engines expose GPUs.

use std::path::Path;

/// The CDI kind under which NVIDIA's toolkit describes GPUs and containers request them.
pub const GPU_KIND: &str = "nvidia.com/gpu";
/// The default directories in which podman and docker look for CDI specifications.
pub const FOLDERS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Returns whether any of `folders` contains a CDI specification for GPUs. Unreadable files are
/// ignored, because an engine could not use them either. Blocks.
pub fn has_gpu_cdi_spec(folders: &[impl AsRef<Path>]) -> bool {
    let files = folders.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let is_read = |path: &Path| path.extension().is_some_and(|end| end == "json" || end == "yaml");
    let specifications = files.map(|file| file.path()).filter(|path| is_read(path));
    specifications.flat_map(fs_err::read_to_string).any(|text| is_gpu_cdi_spec(&text))
}

/// Checks the token after `kind`, which works for both JSON and YAML. Validating the rest is left
/// to the engine.
fn is_gpu_cdi_spec(text: &str) -> bool {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = lines.flat_map(|line| line.split(|c: char| " \t\"':,{}".contains(c)));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    words.windows(2).any(|pair| pair == ["kind", GPU_KIND])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_engine_readable_nvidia_gpu_cdi_specs_are_detected() {
        for (name, text, counts) in [
            ("nvidia.yaml", "---\ncdiVersion: 0.5.0\nkind: nvidia.com/gpu\ndevices: []\n", true),
            ("any.json", r#"{"cdiVersion":"0.5.0","kind":"nvidia.com/gpu"}"#, true),
            ("nvidia.yaml.old", "kind: nvidia.com/gpu\n", false),
            ("other.yaml", "# kind: nvidia.com/gpu\nkind: amd.com/gpu\n", false),
            ("plugin.json", r#"{"kind": "k8s.device-plugin.nvidia.com/gpu"}"#, false),
        ] {
            let dir = tempfile::tempdir().expect("a folder");
            fs_err::write(dir.path().join(name), text).expect("written");
            let folders = [dir.path().join("absent"), dir.path().to_owned()];
            assert_eq!(has_gpu_cdi_spec(&folders), counts, "{name}");
        }
    }
}
