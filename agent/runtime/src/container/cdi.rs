//! Reads the Container Device Interface (CDI) specifications through which container engines
//! expose GPUs.

use std::path::{Path, PathBuf};

/// The CDI kind under which NVIDIA's toolkit describes GPUs and containers request them.
pub(super) const GPU_KIND: &str = "nvidia.com/gpu";
/// The default directories in which podman looks for CDI specifications.
pub(super) const FOLDERS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The parts of a CDI specification for GPUs that decide whether an engine can use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GpuCdiSpec {
    pub(super) path: PathBuf,
    /// The version of the file format, such as `0.7.0`.
    pub(super) version: String,
    /// The names of its devices.
    pub(super) names: Vec<String>,
}

/// Returns the CDI specifications for GPUs in `folders`. Unreadable files are ignored. Blocks.
pub(super) fn gpu_specs(folders: &[PathBuf]) -> Vec<GpuCdiSpec> {
    let files = folders.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let is_spec_file = |path: &Path| {
        path.extension().is_some_and(|extension| extension == "json" || extension == "yaml")
    };
    let paths = files.map(|file| file.path()).filter(|path| is_spec_file(path));
    paths.filter_map(|path| parse(&fs_err::read_to_string(&path).ok()?, path)).collect()
}

/// Reads the token after each key, which works for both JSON and YAML. Validating the rest is left
/// to the engine.
fn parse(text: &str, path: PathBuf) -> Option<GpuCdiSpec> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = lines.flat_map(|line| line.split(|c: char| " \t\"':,{}[]".contains(c)));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let values = |key: &str| -> Vec<String> {
        words.windows(2).filter(|pair| pair[0] == key).map(|pair| pair[1].to_owned()).collect()
    };

    values("kind").iter().any(|kind| kind == GPU_KIND).then(|| GpuCdiSpec {
        path,
        version: values("cdiVersion").pop().unwrap_or_default(),
        names: values("name"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_engine_readable_nvidia_gpu_cdi_specs_are_detected() {
        let yaml = "---\ncdiVersion: 0.5.0\nkind: nvidia.com/gpu\ndevices:\n- name: \"0\"\n  \
                    containerEdits: { hooks: [{ hookName: createContainer }] }\n- name: GPU-a\n";
        let json = r#"{"cdiVersion":"0.5.0","devices":[{"name":"0"},{"name":"GPU-a"}],"kind":"nvidia.com/gpu"}"#;
        for (name, text, counts) in [
            ("nvidia.yaml", yaml, true),
            ("any.json", json, true),
            ("nvidia.yaml.old", yaml, false),
            ("other.yaml", "# kind: nvidia.com/gpu\nkind: amd.com/gpu\n", false),
            ("plugin.json", r#"{"kind": "k8s.device-plugin.nvidia.com/gpu"}"#, false),
        ] {
            let dir = tempfile::tempdir().expect("a folder");
            let path = dir.path().join(name);
            fs_err::write(&path, text).expect("written");
            let names = vec!["0".into(), "GPU-a".into()];
            let expected = counts.then(|| GpuCdiSpec { path, version: "0.5.0".into(), names });
            let found = gpu_specs(&[dir.path().join("absent"), dir.path().to_owned()]);
            assert_eq!(found, Vec::from_iter(expected), "{name}");
        }
    }
}
