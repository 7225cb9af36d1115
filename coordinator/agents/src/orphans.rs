//! Proposes changes to a node's list of orphans: running workers that the coordinator does not know.

use runyard_leader::reports::orphans::set_orphans_command;
use runyard_requests::grpc_status::proposal_status;
use runyard_types::NodeName;
use tonic::Status;

use crate::context::ReportContext;

/// Proposes the node's orphan list if it differs from the stored one.
pub(crate) async fn propose_orphan_changes(
    ctx: &ReportContext,
    node: &NodeName,
) -> Result<(), Status> {
    if let Some(command) =
        set_orphans_command(&ctx.soft_state, &ctx.replicated.local_view().state, node)
    {
        ctx.replicated.propose(command).await.map_err(proposal_status)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use runyard_proto::agent::{Phase, WorkerReport};
    use runyard_state::{Command, Placement, Resolution, ResolveTasks, WorkerPlacement};
    use runyard_types::{ProjectName, TaskKey, Uid};

    use super::*;
    use crate::ingest::ingest_workers;
    use crate::testing::TestPeer;

    const PIPELINE: &str = "version: 3\nname: one\nstages:\n  a: { run: 'true' }\n";

    #[tokio::test]
    async fn a44_worker_placed_elsewhere_after_restore_is_orphan_on_original_node() {
        let stage = TestPeer::new().await;
        for command in ["n1", "n2"].iter().flat_map(|name| runyard_test_state::node(name, &[])) {
            stage.propose(command).await;
        }
        let uid = Uid(ulid::Ulid::generate());
        stage.propose(runyard_test_state::submission(PIPELINE, uid)).await;
        let project = ProjectName::default_project();
        let task = TaskKey::parse(&project, "one-1/a").expect("a key");
        let (inputs, env) = (Vec::new(), BTreeMap::new());
        let queue = Resolution::Queue { content_key: None, inputs, env, reason: String::new() };
        let items = vec![(task.clone(), queue)];
        stage.propose(Command::ResolveTasks(ResolveTasks { items })).await;
        let [n1, n2] = ["n1", "n2"].map(|name| name.parse::<NodeName>().expect("a name"));
        let workers = vec![WorkerPlacement { node: n1, devices: Vec::new() }];
        stage.propose(Command::Place(vec![Placement { task, workers, predecessor: None }])).await;

        // Before the restore, the cluster had placed the same attempt on `n2`.
        let key = "one-1/a.1:0".to_owned();
        let phase = Phase::Running as i32;
        let report = WorkerReport {
            project: project.to_string(),
            key: key.clone(),
            phase,
            ..WorkerReport::default()
        };
        ingest_workers(&stage.ctx.report_context(), &n2, vec![report]).await.expect("it is heard");
        propose_orphan_changes(&stage.ctx.report_context(), &n2).await.expect("it is listed");
        let view = stage.ctx.replicated.local_view();
        let node = view.state.nodes.get(&n2).expect("a node");
        let listed: Vec<String> = node.orphans.keys().map(ToString::to_string).collect();
        assert_eq!(listed, [key]);
    }
}
