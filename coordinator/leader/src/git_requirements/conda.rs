//! Lists the `pip:` section of a conda environment file in the form of a requirements file.

use serde::Deserialize;
use serde::de::IgnoredAny;

#[derive(Deserialize)]
struct EnvironmentFile {
    dependencies: Vec<CondaDependency>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum CondaDependency {
    Pip { pip: Vec<String> },
    Other(IgnoredAny),
}

/// Returns the entries of the `pip:` section, one per line.
pub(super) fn pip_requirements(text: &str) -> String {
    let Ok(file) = serde_saphyr::from_str::<EnvironmentFile>(text) else { return String::new() };
    let lines = file.dependencies.into_iter().flat_map(|dependency| match dependency {
        CondaDependency::Pip { pip } => pip,
        CondaDependency::Other(IgnoredAny) => Vec::new(),
    });
    lines.collect::<Vec<_>>().join("\n")
}
