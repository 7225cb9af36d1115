//! Describes what a rollback changes besides the model.

use std::collections::BTreeSet;

use runyard_state::entity::{Deployment, Revision};

/// Names the inputs that differ between revision `from`, which was just rolled back, and its
/// replacement. The model and the commit may be the same in both.
pub(super) fn changed_inputs_note(deployment: &Deployment, from: u32) -> Option<String> {
    let rolled_back = deployment.revision(from)?;
    let restored = deployment.rolling_revision().or(deployment.serving_revision())?;

    let inputs = rolled_back.spec.inputs.iter().chain(&restored.spec.inputs);
    let names: BTreeSet<&str> = inputs.map(|input| input.resolved.name.as_str()).collect();
    let content = |revision: &Revision, name: &str| {
        let input = revision.spec.inputs.iter().find(|input| input.resolved.name == name)?;
        Some((input.resolved.source.clone(), input.include.clone()))
    };
    let changed: Vec<&str> = names
        .into_iter()
        .filter(|name| content(rolled_back, name) != content(restored, name))
        .collect();

    let noun = if changed.len() == 1 { "input" } else { "inputs" };
    (!changed.is_empty()).then(|| {
        format!("this undoes revision {from}'s change of the {noun} {}", changed.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::RevisionStep;
    use runyard_state::entity::{ResolvedInput, ResolvedSource, WorkerInput};
    use runyard_test_state::StateFixture;
    use runyard_types::Digest;

    use super::*;

    fn input(name: &str, content: &[u8]) -> WorkerInput {
        let resolved = ResolvedInput {
            name: name.into(),
            source: ResolvedSource::Tree(Digest::of(content)),
            declared_source: String::new(),
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        WorkerInput { resolved, include: Vec::new(), hub: None }
    }

    #[test]
    fn note_names_only_the_inputs_that_differ() {
        let mut env = StateFixture::new();
        env.model();
        for number in [1, 2] {
            env.deploy(0, None);
            env.advance(number, RevisionStep::Serving);
        }
        let mut deployment = Deployment::clone(env.state.deployments.values().next().unwrap());
        assert_eq!(changed_inputs_note(&deployment, 1), None);

        deployment.revisions[0].spec.inputs = vec![input("base", b"a"), input("adapter", b"b")];
        deployment.revisions[1].spec.inputs = vec![input("base", b"a"), input("adapter", b"c")];
        let note = changed_inputs_note(&deployment, 1).unwrap();
        assert_eq!(note, "this undoes revision 1's change of the input adapter");
    }
}
