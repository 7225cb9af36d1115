//! Keeps the cached results of less trusted runs out of registered versions.
//!
//! A stage with `code:` can execute files that are not in its cache key. A pull request could use
//! that to leave any result under the key that a release run looks up.

use std::collections::BTreeSet;

use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::{Role, Run};
use serde::{Deserialize, Serialize};

/// How far a run is trusted, from least to most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RunTrust {
    /// The run may not promote.
    Unreviewed,
    /// A submitter owns the run.
    Submitter,
    /// An operator owns the run, or it is a repository's release.
    #[default]
    Full,
}

impl RunTrust {
    fn of(state: &State, run: &Run) -> Self {
        match run.policy.no_promote {
            Some(_) => Self::Unreviewed,
            None if state.check_owner_has_role(run, Role::Operator).is_ok() => Self::Full,
            None => Self::Submitter,
        }
    }

    /// Returns the trust that a result of `stage` deserves. If its key covers all the code, any run
    /// with that key would have executed the same.
    pub fn of_result(state: &State, run: &Run, stage: &Stage) -> Self {
        if stage.code.is_empty() { Self::Full } else { Self::of(state, run) }
    }

    /// Returns whether `run` may restore a result with this trust for `stage`.
    pub fn suffices_for(self, state: &State, run: &Run, stage: &Stage) -> bool {
        if self >= Self::of(state, run) {
            return true;
        }
        let registers = |stage: &&Stage| stage.outputs.values().any(|it| it.register.is_some());
        let registering = run.pipeline.stages.iter().filter(registers);
        let registering: BTreeSet<_> = registering.map(|stage| stage.name.clone()).collect();
        !registering.contains(&stage.name)
            && !run.pipeline.lenders(&registering).contains(&stage.name)
    }
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    const FILE: &str = "version: 1
name: p
stages:
  clean: { run: a, code: [a.py], outputs: { out: out } }
  pack: { run: b, inputs: { rows: clean.out }, outputs: { out: { path: out, register: rows } } }
  plot: { run: c, code: [c.py] }
";

    #[test]
    fn less_trusted_result_is_restored_only_where_no_version_is_made_from_it() {
        let mut env = StateFixture::new();
        env.state.version = runyard_state::STATE_VERSION;
        env.submit(FILE);
        let release = Run::clone(env.state.runs.values().next().expect("a run"));
        let mut pull = release.clone();
        pull.policy.no_promote = Some("the run is for a pull request".into());
        let restored = |maker: &Run, reader: &Run| {
            ["clean", "pack", "plot"].map(|name| {
                let stage = reader.pipeline.stage(name).expect("a stage");
                RunTrust::of_result(&env.state, maker, stage)
                    .suffices_for(&env.state, reader, stage)
            })
        };
        assert_eq!(restored(&pull, &release), [false, true, true]);
        assert_eq!(restored(&pull, &pull), [true; 3]);
        assert_eq!(restored(&release, &pull), [true; 3]);
    }
}
