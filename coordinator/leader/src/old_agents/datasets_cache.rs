//! Gives a stage on an agent before 0.3.0 its own cache for Hugging Face's `datasets`.
//!
//! Such an agent shares that cache among stages, and the library names a folder's entry after its path,
//! which is the same for every version of an input.

use runyard_proto::agent as wire;
use runyard_state::entity::Node;
use runyard_types::Digest;
use runyard_types::FrozenText::{HasPidNamespace, LacksPrivateMounts};

const CACHE_VARIABLE: &str = "HF_DATASETS_CACHE";

/// Sets the cache of each stage in `set` that has inputs, unless the stage has chosen one.
pub(crate) fn separate_datasets_caches(node: &Node, set: &mut wire::DesiredSet) {
    let generation = set.generation;
    // Such an agent reports this only in its description.
    let has_private_tmp =
        HasPidNamespace.is_in(&node.isolation) && !LacksPrivateMounts.is_in(&node.isolation);

    for worker in &mut set.workers {
        let Some(spec) = worker.spec.as_mut().filter(|spec| shares_cache(spec)) else { continue };

        let identity = format!("{generation}/{}/{}", worker.project, worker.key);
        let dir = cache_dir(has_private_tmp || !spec.image.is_empty(), &identity);
        spec.env.insert(CACHE_VARIABLE.to_owned(), dir);
    }
}

/// Returns a path in the worker's own `tmp`, which is beside its working directory unless it is mounted
/// as `/tmp`. The name keeps the cache apart also if the script changes its directory.
fn cache_dir(has_private_tmp: bool, identity: &str) -> String {
    let tmp = if has_private_tmp { "/tmp" } else { "../tmp" };
    format!("{tmp}/.datasets-{}", Digest::of(identity.as_bytes()).short())
}

fn shares_cache(spec: &wire::WorkerSpec) -> bool {
    let is_stage = spec.serve.is_none() && spec.preparation.is_empty();
    let is_fork = !spec.cache_scope.is_empty();
    // A relative path is in the working directory, and a container cannot write to its mounts.
    let is_shared = |home: &String| spec.image.is_empty() && home.starts_with(['/', '~']);

    is_stage
        && !is_fork
        && !spec.inputs.is_empty()
        && !spec.env.contains_key(CACHE_VARIABLE)
        && spec.env.get("HF_HOME").is_none_or(is_shared)
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{ResolvedInput, ResolvedSource};
    use runyard_test_state::StateFixture;

    use super::*;
    use crate::desired_set::desired_set;

    /// Returns the cache of two runs' stages with `env`, on an agent of `release`.
    fn caches(release: &str, env: &str) -> Vec<Option<String>> {
        caches_with_isolation(release, env, "process: WEAKER")
    }

    fn caches_with_isolation(release: &str, env: &str, isolation: &str) -> Vec<Option<String>> {
        let mut cluster = StateFixture::finalized();
        cluster.node("n1", &[]);
        for key in ["p-1/a", "p-2/a"] {
            cluster.submit(
                "version: 1\nname: p\nstages: { a: { run: x, resources: { cpu: 0.1 } } }\n",
            );
            let input = ResolvedInput {
                name: "rows".into(),
                declared_source: "file:rows".into(),
                source: ResolvedSource::Tree(Digest::of(key.as_bytes())),
                workspace_path: None,
                matrix_dir: None,
                warning: None,
                arch: None,
            };
            cluster.queue(key, vec![input]);
            cluster.place(key, &["n1"]);

            let task = cluster.state.tasks.get_mut(&runyard_test_state::task(key)).expect("a task");
            let variable =
                env.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
            std::sync::Arc::make_mut(task).env.extend(variable);
        }

        let joined = cluster.state.nodes.values().next().expect("a node");
        let node =
            Node { version: release.into(), isolation: isolation.into(), ..Node::clone(joined) };
        let name = node.name.clone();
        cluster.state.nodes.insert_mut(name.clone(), node.into());

        let workers = desired_set(&cluster.state, 1, 1, &name).workers.into_iter();
        workers.map(|worker| worker.spec?.env.remove(CACHE_VARIABLE)).collect()
    }

    #[test]
    fn cache_in_a_private_tmp_does_not_depend_on_the_current_directory() {
        let is_absolute = |missing: &str| {
            let isolation = format!("process: the kernel kills (PID namespace) {missing}");
            caches_with_isolation("0.2.0", "", &isolation)[0]
                .as_ref()
                .map(|dir| dir.starts_with("/tmp/"))
        };
        assert_eq!(is_absolute(""), Some(true));
        assert_eq!(is_absolute("(missing: private tmp: EPERM)"), Some(false));
    }

    #[test]
    fn stages_on_an_old_agent_get_different_caches_unless_they_chose_one() {
        for env in ["", "HF_HOME=/shared"] {
            let [Some(first), Some(second)] = &caches("0.2.0", env)[..] else { panic!("{env}") };
            assert!(first != second && first.starts_with("../tmp/"), "{first} {second}");
        }

        assert_eq!(caches("0.3.0", ""), [None, None]);
        assert_eq!(caches("0.2.0", "HF_HOME=out/hf"), [None, None]);
        assert_eq!(caches("0.2.0", "HF_DATASETS_CACHE=/mine")[0].as_deref(), Some("/mine"));
    }
}
