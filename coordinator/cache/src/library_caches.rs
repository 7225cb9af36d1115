//! Distrusts the results that a stage may have computed from another version of its input.
//!
//! Agents before 0.3.0 share the cache of Hugging Face's `datasets` among stages, and that library
//! names a local folder's entry after the folder, not after its content.

use runyard_pipeline_model::Stage;
use runyard_state::entity::Attempt;
use runyard_state::{EventKind, State};

use crate::StageCacheEntry;

/// Returns whether all workers of `attempt` were started by agents that keep that cache private.
pub(crate) fn had_private_caches(state: &State, attempt: &Attempt) -> bool {
    attempt.workers.iter().all(|worker| {
        // An upgraded agent adopts the workers that the old one has started.
        let events = state.events.values().rev();
        let was_upgraded = events.take_while(|event| event.at >= attempt.placed_at).any(|event| {
            matches!(&event.kind, EventKind::NodeUpgraded { node, .. } if *node == worker.node)
        });
        !was_upgraded && state.nodes.get(&worker.node).is_some_and(|it| !it.has_outdated_agent())
    })
}

/// Describes why a task of `stage` must run in spite of `entry`. `uses_datasets` searches its text.
pub fn reason_to_distrust_data(
    stage: &Stage,
    entry: &StageCacheEntry,
    uses_datasets: &dyn Fn() -> bool,
) -> Option<String> {
    (!entry.had_private_caches && !stage.inputs.is_empty() && uses_datasets()).then(|| {
        format!(
            "its cached result is from {}, under an old agent, where Hugging Face \
             `datasets` may have read another version of an input",
            entry.attempt
        )
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{Node, TaskResult};
    use runyard_test_state::StateFixture;
    use runyard_types::{decode, encode};

    use super::*;

    const PIPELINE: &str = "version: 3
name: p
stages:
  make: { run: x, outputs: { rows: out } }
  read: { run: x, inputs: { rows: make.rows } }
";

    #[test]
    fn old_entry_is_distrusted_only_for_a_stage_with_inputs_that_uses_the_library() {
        #[derive(serde::Serialize)]
        struct ReleasedEntry {
            version: u32,
            attempt: &'static str,
            at_ms: u64,
            result: TaskResult,
        }
        let result = TaskResult::default();
        let released = ReleasedEntry { version: 1, attempt: "p-1/read.1", at_ms: 0, result };
        let old: StageCacheEntry = decode("an entry", &encode(&released)).expect("readable");
        let new = StageCacheEntry { had_private_caches: true, ..old.clone() };
        let pipeline = runyard_pipeline::parse("runyard.yaml", PIPELINE).expect("valid").pipeline;

        for (stage, entry, uses_datasets, must_run) in [
            ("read", &old, true, true),
            ("read", &old, false, false),
            ("make", &old, true, false),
            ("read", &new, true, false),
        ] {
            let stage = pipeline.stage(stage).expect("a stage");
            let reason = reason_to_distrust_data(stage, entry, &|| uses_datasets);
            assert_eq!(reason.is_some(), must_run, "{reason:?}");
        }
    }

    #[test]
    fn attempt_on_an_old_agent_had_shared_caches() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(PIPELINE);
        env.queue("p-1/make", Vec::new());
        let key = env.place("p-1/make", &["n1"]);

        for (version, expected) in [("0.2.0", false), ("0.6.0", true)] {
            let old_node = env.state.nodes.values().next().expect("a node");
            let node = Node { version: version.into(), ..Node::clone(old_node) };
            env.state.nodes.insert_mut(node.name.clone(), node.into());
            let (_, attempt) = env.state.attempt(&key).expect("an attempt");
            assert_eq!(had_private_caches(&env.state, attempt), expected);
        }
    }
}
