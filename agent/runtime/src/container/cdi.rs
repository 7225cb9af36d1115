//! Reads the Container Device Interface (CDI) specifications through which container engines
//! expose GPUs.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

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
    /// The first device file that has another number on the host by now.
    pub(super) renumbered: Option<RenumberedDevice>,
}

/// A device file whose major and minor number in a specification differ from the host's. The kernel
/// chooses some numbers, such as that of `nvidia-uvm`, whenever it loads the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RenumberedDevice {
    pub(super) path: String,
    pub(super) recorded: (u64, u64),
    pub(super) actual: (u64, u64),
}

/// Returns the CDI specifications for GPUs in `folders`, in that order. An engine takes a device from
/// the last folder that has it. Unreadable files are ignored. Blocks.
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
    // Each item of a list starts with the token `-`, as in YAML's block style.
    let text = text.replace('{', " - ");
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = lines.flat_map(|line| line.split(|c: char| " \t\"':,}[]".contains(c)));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();

    values(&words, "kind").any(|kind| kind == GPU_KIND).then(|| GpuCdiSpec {
        path,
        version: values(&words, "cdiVersion").last().unwrap_or_default().to_owned(),
        names: values(&words, "name").map(str::to_owned).collect(),
        renumbered: words.split(|word| *word == "-").find_map(renumbered_device),
    })
}

fn values<'a>(words: &'a [&'a str], key: &'a str) -> impl Iterator<Item = &'a str> {
    words.windows(2).filter(move |pair| pair[0] == key).map(|pair| pair[1])
}

/// Compares a list item with the host, if it is a device file with a number. The engine looks up a
/// missing number itself, and reports a missing file.
fn renumbered_device(item: &[&str]) -> Option<RenumberedDevice> {
    let value = |key| values(item, key).next();
    let number = |key| value(key).and_then(|text| text.parse().ok()).unwrap_or(0);
    let recorded = (number("major"), number("minor"));
    if recorded.0 == 0 {
        return None;
    }

    let path = value("hostPath").or_else(|| value("path"))?;
    let device = std::fs::metadata(path).ok()?.rdev();
    let actual = (major(device), minor(device));
    (actual != recorded).then(|| RenumberedDevice { path: path.to_owned(), recorded, actual })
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
            let expected = counts.then(|| GpuCdiSpec {
                path,
                version: "0.5.0".into(),
                names,
                renumbered: None,
            });
            let found = gpu_specs(&[dir.path().join("absent"), dir.path().to_owned()]);
            assert_eq!(found, Vec::from_iter(expected), "{name}");
        }
    }

    #[test]
    fn device_numbers_are_compared_with_those_of_the_host() {
        // `/dev/null` is 1:3, and `/dev/zero` is 1:5.
        for (nodes, recorded) in [
            ("\n- path: /dev/null\n  major: 1\n  minor: 3\n- path: /dev/zero\n", None),
            ("\n- path: /dev/zero\n- major: 510\n  minor: 3\n  path: /dev/null\n", Some((510, 3))),
            ("\n- path: /dev/null\n  major: 1\n", Some((1, 0))),
            ("\n- path: /dev/zero\n  hostPath: /dev/null\n  major: 1\n  minor: 3\n", None),
            ("\n- path: /dev/absent\n  major: 510\n", None),
            (r#"[{"path":"/dev/zero"},{"major":1,"minor":4,"path":"/dev/null"}]"#, Some((1, 4))),
        ] {
            let spec = parse(&format!("kind: {GPU_KIND}\ndeviceNodes: {nodes}"), PathBuf::new());
            let expected = recorded.map(|recorded| RenumberedDevice {
                path: "/dev/null".into(),
                recorded,
                actual: (1, 3),
            });
            assert_eq!(spec.expect("for GPUs").renumbered, expected, "{nodes}");
        }
    }
}
