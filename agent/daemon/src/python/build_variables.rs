//! Selects the stage's secrets and variables that are passed to the build of its Python environment.
//!
//! A build gets only those that it uses, because packages can run code while they are installed.
//! And an unrelated secret, such as `HF_TOKEN`, must not keep stages from sharing an environment.

use std::collections::BTreeMap;

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::environment::{EnvironmentSpec, is_installer_variable};

/// Returns the names of the secrets that the requirements refer to or that configure an installer.
pub(crate) fn secret_names(spec: &EnvironmentSpec, stage: &WorkerSpec) -> Vec<String> {
    let referenced = spec.referenced_variables();
    let is_used = |name: &&String| referenced.contains(name) || is_installer_variable(name);
    stage.secrets.iter().filter(is_used).cloned().collect()
}

/// Returns the stage's `env:` entries that the requirements refer to, the index strategy, the placeholders
/// of withheld secrets, and the user names of indexes, which are often too short to be secrets.
pub(super) fn plain_variables(
    spec: &EnvironmentSpec,
    stage: &WorkerSpec,
) -> BTreeMap<String, String> {
    let referenced = spec.referenced_variables();
    let is_used = |name: &String| {
        referenced.contains(name)
            || name == "UV_INDEX_STRATEGY"
            || stage.env.get(name) == runyard_text::index_placeholder(name).as_ref()
            || (is_installer_variable(name) && name.ends_with("_USERNAME"))
    };
    let used = stage.env.iter().filter(|(name, _)| is_used(name));
    used.map(|(name, value)| (name.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_gets_the_placeholder_of_a_withheld_index_secret() {
        let name = "UV_INDEX_CORP_PASSWORD";
        let placeholder = runyard_text::index_placeholder(name).expect("an index's login");
        let mut stage = WorkerSpec::default();
        stage.env.insert(name.into(), placeholder.clone());
        stage.env.insert("EPOCHS".into(), "3".into());
        let found = plain_variables(&EnvironmentSpec::default(), &stage);
        assert_eq!(found, BTreeMap::from([(name.to_owned(), placeholder)]));
    }
}
