//! Derives a node's desired set from the state: the workers to run, the workers to stop, and the
//! gateway routes. A *tombstone* tells the agent to stop a worker.

mod server_spec;

use std::collections::BTreeSet;

use runyard_pipeline::{Checkpoint, Collect, ReferenceSlot, Stage, StageKind, StageRole, WhenIdle};
use runyard_proto::agent as wire;
use runyard_state::State;
use runyard_state::entity::{
    Attempt, HubSnapshot, PythonEnvironment, ReleaseVersion, ResolvedSource, ResumePoint,
    RevisionSpec, Run, Task, Worker, WorkerInput, WorkerPhase,
};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{Cause, DurationMs, NodeName, Parent, STAGE_GRACE, WorkerKey};

use crate::private_server::client_task;
use crate::reports::convert;
use crate::{forks, launcher, model_places, routes, shell, stage_spec, stored_pipelines};

const FIRST_WITH_OPTIONAL_OUTPUTS: ReleaseVersion = ReleaseVersion(0, 7, 0);
/// Maximum length of the stop reason sent to an agent.
const REASON_BYTES_MAX: usize = 512;
/// Grace period for the rest of a gang after one worker fails. Their remaining work is useless, and
/// the gang must be gone within five seconds.
const FAILED_GANG_GRACE: DurationMs = DurationMs(3_000);
/// Size limit of a worker's log, beyond which its middle is truncated.
const LOG_QUOTA_BYTES: u64 = 1 << 30;

/// Returns the full desired set of node `name` at log index `index`.
/// `generation` is the cluster's generation, which grows with every restore.
pub(crate) fn desired_set(
    state: &State,
    index: u64,
    generation: u64,
    name: &NodeName,
) -> wire::DesiredSet {
    let mut set = wire::DesiredSet { generation, index, ..Default::default() };
    let Some(node) = state.nodes.get(name) else { return set };

    for key in &node.workers {
        let Some((task, attempt)) = state.attempt(&key.attempt) else { continue };
        if let Some(stop) = &attempt.stop {
            // A preempted or evicted worker may save a checkpoint first.
            let save_ms = if stop.is_requeued {
                state.stage_checkpoint_config(&key.attempt.task).map_or(0, |rule| rule.grace.0)
            } else {
                0
            };
            let has_failed = stop.cause == Cause::Error && !stop.is_requeued;
            let grace = if has_failed && attempt.workers.len() > 1 {
                FAILED_GANG_GRACE
            } else {
                STAGE_GRACE
            };
            set.tombstones.push(wire::Tombstone {
                project: key.attempt.task.project.to_string(),
                key: key.to_string(),
                reason: truncate_with_ellipsis(&stop.reason, REASON_BYTES_MAX),
                index: stop.index,
                grace_ms: save_ms.saturating_add(grace.0),
                save_ms,
            });
        }
        set.workers.extend(desired_worker(state, task, attempt, key));
    }
    if node.has_outdated_agent() {
        // Such an agent may ignore a fork's cache scope, so that code starts only after the upgrade.
        set.workers.retain(|worker| {
            worker.started || worker.spec.iter().all(|spec| spec.cache_scope.is_empty())
        });
    }

    for (key, stop) in &node.orphans {
        let Some(stop) = stop else { continue };
        set.tombstones.push(wire::Tombstone {
            project: key.attempt.task.project.to_string(),
            key: key.to_string(),
            reason: truncate_with_ellipsis(&stop.reason, REASON_BYTES_MAX),
            index: stop.index,
            grace_ms: STAGE_GRACE.0,
            save_ms: 0,
        });
    }

    set.routes = routes::routes(state, node);
    if node.workers.iter().any(|key| matches!(key.attempt.task.parent, Parent::Revision { .. })) {
        set.relay_clients = crate::replica_path::relay_clients(state, node);
    }
    // Also for a node that reports no engine, which may only be late after a reboot.
    set.kept_images = state.deployment_images().iter().map(ToString::to_string).collect();
    set
}

/// Limits a desired set to the message size `bytes_max` by omitting workers that were never sent to
/// the node. They are sent once others have finished. Workers that were already sent or have
/// started are always included.
///
/// Updates `sent_workers` to the set's (project, worker key) pairs, and returns the number omitted.
pub(crate) fn limit_to_size(
    set: &mut wire::DesiredSet,
    sent_workers: &mut BTreeSet<(String, String)>,
    bytes_max: usize,
) -> usize {
    use prost::Message as _;
    let key = |worker: &wire::DesiredWorker| (worker.project.clone(), worker.key.clone());
    let worker_count = set.workers.len();
    let mut bytes = set.encoded_len();

    if bytes > bytes_max {
        // Omit the newest first. Each omission saves the worker's encoded length, plus a tag and
        // length prefix that are not counted here.
        let mut included = Vec::with_capacity(worker_count);
        for worker in std::mem::take(&mut set.workers).into_iter().rev() {
            let is_unsent = !worker.started && !sent_workers.contains(&key(&worker));
            if bytes > bytes_max && is_unsent {
                bytes -= worker.encoded_len();
            } else {
                included.push(worker);
            }
        }
        included.reverse();
        set.workers = included;
    }

    *sent_workers = set.workers.iter().map(key).collect();
    worker_count - set.workers.len()
}

/// Encodes the set without its log index. A set with the same fingerprint as the previous one need
/// not be sent.
pub(crate) fn fingerprint(set: &mut wire::DesiredSet) -> Vec<u8> {
    use prost::Message as _;
    let index = std::mem::take(&mut set.index);
    let encoded = set.encode_to_vec();
    set.index = index;
    encoded
}

fn desired_worker(
    state: &State,
    task: &Task,
    attempt: &Attempt,
    key: &WorkerKey,
) -> Option<wire::DesiredWorker> {
    let worker = attempt.workers.get(key.rank as usize)?;
    let rank_zero = attempt.workers.first()?;
    let is_gang = attempt.workers.len() > 1;
    let address = |worker: &Worker| match state.nodes.get(&worker.node) {
        Some(node) if is_gang => node
            .address_in_network(crate::gang_network::gang_network(state, task, attempt))
            .to_owned(),
        _ => "127.0.0.1".to_owned(),
    };

    let mut spec = match &key.attempt.task.parent {
        Parent::Stage { run, .. } => {
            let run = state.run(&key.attempt.task.project, run)?;
            let stage = run.definition_of(task)?;
            let mut spec = stage_spec(run, &client_task(stage, task), attempt, key)?;
            stage_spec::set_metric_sources(run, stage, task, &mut spec);
            spec.keeps_undeclared_files = true;
            // An older agent would fail for a missing output.
            if state
                .nodes
                .get(&worker.node)
                .is_some_and(|it| it.has_agent_before(FIRST_WITH_OPTIONAL_OUTPUTS))
            {
                spec.outputs.retain(|output| !spec.optional_outputs.contains(&output.name));
            }
            spec.started_by =
                crate::run_starter::started_by(state, run, Some(task)).unwrap_or_default().into();
            spec.objective_rule = crate::metric_summary::objective_rule(state, task, attempt);
            spec.env.extend(crate::deployment_variables::address_variables(state, run, task));
            spec.server = server_spec::server_spec(run, stage, task, &spec).map(Box::new);
            spec
        }
        Parent::Revision { deployment, revision } => {
            let deployment = state.deployment(&key.attempt.task.project, deployment)?;
            replica_spec(deployment, deployment.revision(*revision)?, task, attempt, key)
        }
    };
    spec.keep_links = true;
    spec.gpu_share = gpu_share(state, task, worker);
    spec.allows_overlay = crate::input_overlays::allows_overlay(state, task);
    spec.uncached_roots = crate::captured_inputs::captured_roots(state, task);

    Some(wire::DesiredWorker {
        project: key.attempt.task.project.to_string(),
        key: key.to_string(),
        spec: Some(spec),
        go: attempt.may_start,
        master_addr: address(rank_zero),
        own_addr: if is_gang { address(worker) } else { String::new() },
        master_port: u32::from(rank_zero.port),
        started: worker.phase >= WorkerPhase::Running,
        // The worker whose allocation this one inherits, and which it must wait for.
        after: attempt
            .predecessor
            .as_ref()
            .map(|predecessor| WorkerKey { attempt: predecessor.clone(), rank: 0 }.to_string())
            .unwrap_or_default(),
    })
}

/// Returns the worker's part of its device, and the device memory that it may use.
fn gpu_share(state: &State, task: &Task, worker: &Worker) -> Option<wire::GpuShare> {
    let (thousandths, share) = worker.gpu_share.zip(task.resources.gpu.share)?;
    let mut devices = state.nodes.get(&worker.node).into_iter().flat_map(|node| &node.devices);
    let device = devices.find(|device| worker.devices.contains(&device.uuid));
    let memory = share.memory_of(device.map(|device| device.memory).unwrap_or_default());
    Some(wire::GpuShare { thousandths, memory_bytes: memory.get() })
}

fn base_spec(task: &Task, attempt: &Attempt, key: &WorkerKey) -> wire::WorkerSpec {
    let devices = attempt
        .workers
        .get(key.rank as usize)
        .map(|worker| worker.devices.clone())
        .unwrap_or_default();
    wire::WorkerSpec {
        task: key.attempt.task.to_string(),
        attempt: key.attempt.to_string(),
        rank: key.rank,
        nnodes: attempt.workers.len() as u32,
        env: (*task.env).clone(),
        resources: Some(convert::resources_message(&task.resources)),
        devices,
        grace_ms: STAGE_GRACE.0,
        log_quota_bytes: LOG_QUOTA_BYTES,
        fencing_token: attempt.fencing_token,
        ..Default::default()
    }
}

fn stage_spec(
    run: &Run,
    task: &Task,
    attempt: &Attempt,
    key: &WorkerKey,
) -> Option<wire::WorkerSpec> {
    let stage = run.definition_of(task)?;
    if matches!(stage.kind, StageKind::Gate(_) | StageKind::Deploy(_)) {
        return None;
    }

    let mut spec = base_spec(task, attempt, key);
    let params = stage_spec::task_params(run, stage, task);
    spec.env.extend(runyard_pipeline::argument_variables(stage, &params));
    for (name, value) in params {
        spec.env.insert(runyard_pipeline::param_variable(&name), value);
    }
    spec.env.extend(stage_spec::seed_variables(run, stage, task));
    // The steps at which a sweep may stop this trial early.
    spec.rung_rule = stage_spec::rung_rule(stage, task, attempt);
    for (axis, value) in stage_spec::matrix_values(task) {
        spec.env.insert(
            format!("RUNYARD_MATRIX_{}", runyard_pipeline::variable_suffix(axis)),
            value.to_owned(),
        );
    }

    spec.run = run.name.to_string();
    spec.stage = stage.name.to_string();
    spec.cache_scope = forks::cache_scope(run);
    spec.command = stage_spec::command(run, stage, task);
    let version = stored_pipelines::command_version(run, task);
    spec.pipeline_version = stored_pipelines::worker_version(version);
    spec.shell = stage.shell.clone().unwrap_or_default();
    // Every rank starts without these files, whether or not its outputs are collected.
    spec.fresh_paths = runyard_pipeline::fresh_paths(stage);
    spec.code_root = run.code_root_of(task).map(|root| root.to_string()).unwrap_or_default();
    spec.python = stage_spec::pinned_python_environment(stage, task).as_ref().map(wire_python);

    spec.uses_entrypoint = stage.uses_entrypoint;
    spec.is_ad_hoc = stage.role() == StageRole::AdHoc;
    spec.allows_misread_inputs = run.allows_misread_inputs(task);
    if let Some(mut job) = runyard_examples::ExamplesJob::of(stage) {
        if let Parent::Stage { stage: name, .. } = &task.key.parent {
            job.task_count = run.stages.get(name).map_or(0, |progress| progress.total());
        }
        spec.examples = serde_json::to_string(&job).ok()?;
    }
    spec.image = task.image().map(ToString::to_string).unwrap_or_default();
    let inputs = task.inputs.iter().filter(|input| input.name != ResumePoint::INPUT_NAME);
    let inputs = inputs.map(|input| stage_spec::describe_task_input(stage, task, input));
    spec.inputs = inputs.filter_map(wire_input).collect();
    for input in &mut spec.inputs {
        let declared = stage.inputs.get(input.name.as_str());
        input.lists_bucket_objects = declared.is_some_and(|it| it.is_streamed_from_bucket());
        // A built-in stage follows symlinks.
        input.uses_symlinks =
            stage.role() == StageRole::BuiltIn || declared.is_some_and(|it| it.uses_symlinks);
    }
    spec.model_places = model_places::of_evaluation(stage, &task.inputs);

    let is_rank_zero = key.rank == 0;
    spec.outputs = stage
        .outputs
        .iter()
        // The leader adds these outputs itself.
        .filter(|(_, output)| output.logged_model.is_none())
        .filter(|(_, output)| is_rank_zero || output.from != Collect::First)
        .map(|(name, output)| wire::OutputSpec {
            name: name.to_string(),
            path: output.path.clone(),
            kind: output.kind.clone(),
            exclude: output.exclude.clone(),
            takes_folder: output.takes_folder,
        })
        .collect();
    if !is_rank_zero {
        let merged = stage.outputs.iter().filter(|(_, output)| output.from == Collect::Merged);
        spec.optional_outputs = merged.map(|(name, _)| name.to_string()).collect();
    }
    spec.predictions.extend(run.prediction_outputs(task));
    if let Some(results) = &stage.results {
        spec.results.clone_from(&results.files);
    }
    // An evaluation collects results from all workers, because each may have evaluated some of the
    // examples.
    spec.collect_results = is_rank_zero || stage.kind == StageKind::Evaluation;

    spec.secrets = stage_spec::secret_names(stage, task).iter().map(ToString::to_string).collect();
    launcher::configure(stage, &mut spec);
    spec.timeout_ms = stage.timeout.map_or(0, |timeout| timeout.0);
    spec.allows_timeout = stage.allowed.contains(&runyard_pipeline::Risk::Timeout);
    spec.lease_ms = stage.lease.map_or(0, |lease| lease.0);
    spec.checkpoints =
        stage.checkpoint.as_ref().map(|rule| checkpoints(rule, run, task, attempt, key));
    spec.hang_after_ms = crate::hangs::hang_policy(stage).map_or(0, |policy| policy.after.0);
    spec.idle = if spec.devices.is_empty() { None } else { idle_rule(stage) };
    spec.collect_outputs = is_rank_zero || !spec.outputs.is_empty();
    shell::configure_worker(run, stage, task, &mut spec);

    if let Some(preparation) = &stage.preparation {
        spec.preparation = serde_json::to_string(preparation).ok()?;
        // A built-in stage gets none of the run's code and parameters.
        (spec.code_root, spec.command) = Default::default();
        spec.env.retain(|name, _| name.starts_with(ReferenceSlot::VARIABLE_PREFIX));
        spec.fresh_paths.clear();
    }
    stored_pipelines::adapt_worker(version, stage, &mut spec);
    Some(spec)
}

/// Returns the limit on how long the stage's devices may be idle, or `None` if there is no limit.
fn idle_rule(stage: &Stage) -> Option<wire::IdleRule> {
    let rule = stage.idle.unwrap_or_default();
    let below_permille = u32::from(rule.below_permille);
    (rule.then != WhenIdle::Allow)
        .then_some(wire::IdleRule { after_ms: rule.after.0, below_permille })
}

fn checkpoints(
    rule: &Checkpoint,
    run: &Run,
    task: &Task,
    attempt: &Attempt,
    key: &WorkerKey,
) -> wire::Checkpoints {
    let rank_saves = rule.from != Collect::First || key.rank == 0;
    let mut message = wire::Checkpoints {
        path: rule.path.clone(),
        // 0 tells the worker to save no checkpoints.
        keep: if rank_saves { rule.keep } else { 0 },
        omits_state: rule.from == Collect::Merged && key.rank > 0,
        signal: rule.signal.as_str().to_owned(),
        grace_ms: rule.grace.0,
        ..Default::default()
    };

    let saved = attempt.checkpoints.iter().flat_map(|progress| &progress.saved);
    if message.omits_state {
        let newest = saved.clone().filter_map(|it| Some((it.saved_at.0, it.parts.get(&0)?.root)));
        message.first_part = newest.max().map(|(_, root)| root.to_string()).unwrap_or_default();
    }
    let waiting = saved.filter(|it| !it.is_complete && !it.parts.contains_key(&key.rank));
    message.outputs_due_ms = waiting.map(|it| it.saved_at.0).max().unwrap_or(0);

    let worker = attempt.workers.get(key.rank as usize);
    let has_started = worker.is_some_and(|worker| worker.phase >= WorkerPhase::Running);
    let resume_from =
        attempt.checkpoints.as_ref().and_then(|progress| progress.resumed_from.as_ref());
    if !has_started
        && let Some(checkpoint) = resume_from.and_then(|id| run.referenced_checkpoint(task, id))
    {
        message.step.clone_from(&checkpoint.step);
        // A checkpoint has one tree per rank. The agent expects this worker's own last.
        let other_ranks = checkpoint.parts.iter().filter(|(rank, _)| **rank != key.rank);
        let parts = other_ranks.map(|(_, part)| part).chain(checkpoint.parts.get(&key.rank));
        message.roots = parts.map(|part| part.root.to_string()).collect();

        message.own_shards.clone_from(&rule.own_shards);
        let point = run.inherited_checkpoint(task).zip(run.definition_of(task));
        message.is_resized = resume_from.is_some_and(|reference| reference.is_inherited())
            && point.is_some_and(|(point, stage)| point.is_resized_by(stage));
    }
    message
}

fn replica_spec(
    deployment: &runyard_state::entity::Deployment,
    revision: &runyard_state::entity::Revision,
    task: &Task,
    attempt: &Attempt,
    key: &WorkerKey,
) -> wire::WorkerSpec {
    let RevisionSpec {
        model,
        model_version,
        model_root,
        code_root,
        python,
        image,
        port,
        command,
        secrets,
        drain_timeout: drain,
        ..
    } = &revision.spec;

    let mut spec = base_spec(task, attempt, key);
    spec.stage = deployment.name.to_string();
    spec.command.clone_from(command);
    spec.pipeline_version = revision.spec.pipeline_version;
    spec.shell.clone_from(&revision.spec.shell);
    spec.code_root = code_root.map(|root| root.to_string()).unwrap_or_default();
    spec.python = python.as_ref().map(wire_python);
    spec.uses_entrypoint = revision.spec.uses_entrypoint;
    spec.image = image.as_ref().map(ToString::to_string).unwrap_or_default();
    spec.secrets = secrets.keys().map(ToString::to_string).collect();
    match revision.spec.options.publish {
        Some(publish) => (spec.timeout_ms, spec.lease_ms) = (publish.timeout.0, publish.lease.0),
        None => spec.grace_ms = drain.0.max(1_000),
    }
    spec.inputs = revision.spec.inputs.iter().cloned().filter_map(wire_input).collect();
    spec.model_places = model_places::of_revision(&revision.spec);
    spec.ready_check = revision.spec.options.ready_check.as_ref().map(routes::ready_check);

    spec.serve = Some(wire::Serve {
        deployment: deployment.name.to_string(),
        revision: revision.number,
        replica: key.attempt.task.index.unwrap_or(0),
        model: model.to_string(),
        model_version: *model_version,
        model_root: model_root.to_string(),
        port: port.map_or(0, u32::from),
        publishes: revision.spec.is_published(),
        listens_on_loopback: attempt.listens_on_loopback,
        has_relay: attempt.listens_on_loopback
            && !revision.spec.is_published()
            && revision.spec.protocol != runyard_types::Protocol::None,
    });
    spec
}

/// Converts an input that consists of files. Returns `None` for an image or a git requirement.
fn wire_input(input: WorkerInput) -> Option<wire::Input> {
    let WorkerInput { resolved, include, hub, chosen_patterns, may_be_empty } = input;
    let mut message = wire::Input {
        name: resolved.name,
        at: resolved.workspace_path.unwrap_or_default(),
        folder: resolved.matrix_dir.unwrap_or_default(),
        include,
        chosen_patterns,
        may_be_empty,
        hub: hub.map(|HubSnapshot { folder, revision, commit }| wire::HubSnapshot {
            folder,
            revision,
            commit,
        }),
        ..Default::default()
    };

    match resolved.source {
        ResolvedSource::Tree(root) => message.root = root.to_string(),
        ResolvedSource::Mount { path, digest: by_content, fingerprint, listing } => {
            message.listing = listing.map(|root| root.to_string()).unwrap_or_default();
            message.mount = path;
            message.mount_content = by_content;
            message.mount_digest = fingerprint.map(|digest| digest.to_string()).unwrap_or_default();
            if resolved.declared_source.starts_with("dataset://") {
                message.version = resolved.declared_source;
            }
        }
        ResolvedSource::Image(_) | ResolvedSource::Git { .. } => return None,
    }
    Some(message)
}

pub(crate) fn wire_python(python: &PythonEnvironment) -> wire::Python {
    wire::Python {
        requirements: python.requirements.clone(),
        version: python.version.clone(),
        index: python.index.clone(),
        requirements_path: python.requirements_path.clone(),
        venv: python.venv.clone(),
        no_build_isolation: python.no_build_isolation.clone(),
        git_commits: python.git_commits.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use prost::Message as _;
    use runyard_state::entity::Node;
    use runyard_state::{Command, StopAttempt};
    use runyard_test_state::StateFixture;

    use super::*;

    const GANG: &str = "version: 3\nname: g\nstages:\n  a:\n    run: x\n    nodes: 2\n    network: ib0\n    outputs: { model: { path: out, from: first }, shards: { path: shards, from: all } }\n";

    #[test]
    fn gang_workers_receive_outputs_to_publish_and_addresses_in_gang_network() {
        let mut env = StateFixture::new();
        let [first, second]: [NodeName; 2] = ["n1", "n2"].map(|name| name.parse().expect("a name"));
        for (name, address) in [(&first, "10.1.0.1"), (&second, "10.1.0.2")] {
            env.node(name.as_str(), &[]);
            let mut node = Node::clone(&env.state.nodes[name]);
            node.reachability.networks.insert("ib0".into(), address.into());
            env.state.nodes.insert_mut(name.clone(), Arc::new(node));
        }
        env.submit(GANG);
        env.queue("g-1/a", Vec::new());
        let attempt = env.place("g-1/a", &["n1", "n2"]);
        let desired_for = |env: &StateFixture, node| desired_set(&env.state, 1, 1, node);
        for (node, address, outputs) in
            [(&first, "10.1.0.1", &["model", "shards"][..]), (&second, "10.1.0.2", &["shards"][..])]
        {
            let worker = desired_for(&env, node).workers.remove(0);
            assert_eq!(
                (worker.master_addr.as_str(), worker.own_addr.as_str()),
                ("10.1.0.1", address)
            );
            let spec = worker.spec.expect("it has one");
            let names: Vec<&str> = spec.outputs.iter().map(|output| output.name.as_str()).collect();
            assert_eq!((names.as_slice(), spec.collect_outputs), (outputs, true));
        }

        let stop = |cause| {
            let (attempt, reason) = (attempt.clone(), "worker 0 ended".into());
            Command::StopAttempt(StopAttempt { attempt, cause, reason, requeue: false })
        };
        for (cause, grace) in [(Cause::Error, FAILED_GANG_GRACE), (Cause::Cancelled, STAGE_GRACE)] {
            env.ok(stop(cause));
            assert_eq!(desired_for(&env, &second).tombstones[0].grace_ms, grace.0, "{cause:?}");
        }
    }

    #[test]
    fn gang_that_names_no_network_uses_the_interface_that_its_agents_share() {
        let master_address = |networks: [&[&str]; 2]| {
            let mut env = StateFixture::new();
            let names: [NodeName; 2] = ["n1", "n2"].map(|name| name.parse().expect("a name"));
            for (name, networks) in names.iter().zip(networks) {
                env.node(name.as_str(), &[]);
                let mut node = Node::clone(&env.state.nodes[name]);
                node.address = "main".into();
                node.networks = networks.iter().map(|&name| name.to_owned()).collect();
                let interfaces = node.networks.iter().filter(|name| name.starts_with("ib"));
                node.reachability.networks =
                    interfaces.map(|name| (name.clone(), name.clone())).collect();
                env.state.nodes.insert_mut(name.clone(), Arc::new(node));
            }
            env.submit(&GANG.replace("    network: ib0\n", ""));
            env.queue("g-1/a", Vec::new());
            env.place("g-1/a", &["n1", "n2"]);
            desired_set(&env.state, 1, 1, &names[1]).workers.remove(0).master_addr
        };

        assert_eq!(master_address([&["ib0"], &["ib0"]]), "ib0");
        assert_eq!(master_address([&["lab", "ib0", "ib1"], &["ib1", "lab"]]), "ib1");
        assert_eq!(master_address([&["ib0", "lab"], &["lab"]]), "main");
        assert_eq!(master_address([&[], &[]]), "main");
    }

    fn worker(number: usize, started: bool) -> wire::DesiredWorker {
        let spec = wire::WorkerSpec { command: "x".repeat(1_000), ..Default::default() };
        wire::DesiredWorker {
            project: "default".into(),
            key: format!("many-1/a[{number:04}].1:0"),
            spec: Some(spec),
            started,
            ..Default::default()
        }
    }

    #[test]
    fn large_desired_set_fits_message_limit_by_omitting_only_new_workers() {
        const MAX: usize = 100_000;
        let set = |numbers: std::ops::Range<usize>, started: usize| wire::DesiredSet {
            workers: numbers.map(|number| worker(number, number < started)).collect(),
            ..Default::default()
        };
        let mut sent_workers = BTreeSet::new();
        let mut first = set(0..50, 0);
        assert_eq!(limit_to_size(&mut first, &mut sent_workers, MAX), 0);
        assert_eq!((first.workers.len(), sent_workers.len()), (50, 50));

        let mut full = set(0..3_000, 0);
        let out = limit_to_size(&mut full, &mut sent_workers, MAX);
        assert!(out > 2_800 && full.workers.len() + out == 3_000, "{out}");
        assert!(full.encoded_len() <= MAX, "{}", full.encoded_len());
        let named = sent_workers.clone();
        assert!((0..50).all(|n| named.contains(&("default".into(), worker(n, false).key))));

        // Workers that were already sent stay in the set regardless of order, and running workers
        // are always included.
        let mut next = set(0..3_000, 0);
        next.workers.rotate_left(1_000);
        next.workers[2_500].started = true;
        let running = next.workers[2_500].key.clone();
        limit_to_size(&mut next, &mut sent_workers, MAX);
        let keys: BTreeSet<_> = next.workers.iter().map(|w| w.key.clone()).collect();
        assert!(named.iter().all(|(_, key)| keys.contains(key)), "one was left out");
        assert!(keys.contains(&running));
        // Once those workers are gone, omitted ones are sent.
        let mut later = set(2_000..2_050, 0);
        assert_eq!(limit_to_size(&mut later, &mut sent_workers, MAX), 0);
        assert_eq!(later.workers.len(), 50);
    }
}
