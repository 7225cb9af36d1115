//! Finds the CUDA version that an environment's packages were built for, without running them.

use std::path::Path;

use super::files::{conda_packages, names_in, read_text};

/// conda packages whose version is that of CUDA.
const CONDA_RUNTIMES: [&str; 4] = ["cuda-cudart", "pytorch-cuda", "cudatoolkit", "cuda-runtime"];

/// A package that needs a driver for some major version of CUDA.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CudaRequirement {
    /// The major version. A driver runs all minor versions of its own major version.
    pub major: u32,
    /// The package's name and version.
    pub package: String,
}

/// Returns the CUDA version that the environment at `path` needs, if any.
///
/// PyTorch's own version decides. Otherwise the oldest runtime does, because an environment with
/// several may use only that one.
pub fn required_cuda(path: &Path) -> Option<CudaRequirement> {
    let conda = conda_packages(path);
    // These libraries let an older driver run newer code.
    if conda.iter().any(|(name, _)| name == "cuda-compat") {
        return None;
    }

    let mut runtimes = Vec::new();
    for python in names_in(&path.join("lib")).iter().filter(|name| name.starts_with("python3")) {
        let site_packages = path.join("lib").join(python).join("site-packages");
        for folder in names_in(&site_packages) {
            let stem = folder.strip_suffix(".dist-info").and_then(|stem| stem.split_once('-'));
            let Some((name, version)) = stem else { continue };
            let name = name.to_lowercase().replace('_', "-");
            let package = format!("{name} {version}");
            if name == "torch"
                && let Some(major) = torch_major(&site_packages, version)
            {
                return Some(CudaRequirement { major, package });
            }
            runtimes.extend(
                wheel_major(&name, version).map(|major| CudaRequirement { major, package }),
            );
        }
    }

    for (name, version) in conda.iter().filter(|(name, _)| CONDA_RUNTIMES.contains(&name.as_str()))
    {
        let package = format!("{name} {version}");
        runtimes.extend(leading_number(version).map(|major| CudaRequirement { major, package }));
    }
    runtimes.into_iter().min()
}

/// Reads a line such as `cuda: Optional[str] = '12.6'`, or else a version such as `2.9.0+cu126`.
fn torch_major(site_packages: &Path, version: &str) -> Option<u32> {
    let text = read_text(&site_packages.join("torch/version.py")).unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with("cuda:") || line.starts_with("cuda ="));
    let declared_major = line.and_then(|line| leading_number(line.split(['\'', '"']).nth(1)?));
    declared_major.or_else(|| {
        let (_, cuda_digits) = version.split_once("+cu")?;
        // The last digit is the minor version.
        Some(leading_number(cuda_digits)? / 10)
    })
}

fn wheel_major(name: &str, version: &str) -> Option<u32> {
    let versioned_prefixes = ["nvidia-cuda-runtime-cu", "jax-cuda", "cupy-cuda"];
    match name {
        "nvidia-cuda-runtime" => leading_number(version),
        _ => leading_number(
            versioned_prefixes.iter().find_map(|prefix| name.strip_prefix(prefix))?.get(..2)?,
        ),
    }
}

/// Parses the digits at the start of `text`.
fn leading_number(text: &str) -> Option<u32> {
    text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn major(files: &[(&str, &str)]) -> Option<u32> {
        let root = tempfile::tempdir().expect("a folder");
        for (name, text) in files {
            let folder =
                if name.starts_with("conda-meta") { "" } else { "lib/python3.12/site-packages" };
            let path = root.path().join(folder).join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            std::fs::write(path, text).expect("written");
        }
        required_cuda(root.path()).map(|found| found.major)
    }

    #[test]
    fn cuda_version_is_read_from_wheels_and_conda_packages() {
        let new = ("nvidia_cuda_runtime-13.0.96.dist-info", "");
        let old = ("nvidia_cuda_runtime_cu12-12.6.77.dist-info", "");
        let torch = ("torch-2.16.0.dist-info", "");
        let conda = ("conda-meta/cuda-cudart-13.0.96-h0_0.json", "");
        assert_eq!(major(&[new]), Some(13));
        assert_eq!(major(&[new, old]), Some(12));
        assert_eq!(
            major(&[old, torch, ("torch/version.py", "cuda: Optional[str] = '13.2'\n")]),
            Some(13)
        );
        assert_eq!(major(&[new, ("torch-2.9.0+cu126.dist-info", "")]), Some(12));
        assert_eq!(major(&[torch, ("torch/version.py", "cuda = None\nhip = '6.1'\n")]), None);
        assert_eq!(major(&[("cupy_cuda13x-13.6.0.dist-info", "")]), Some(13));
        assert_eq!(major(&[conda]), Some(13));
        assert_eq!(major(&[conda, ("conda-meta/cuda-compat-13.0.1-h0_0.json", "")]), None);
    }
}
