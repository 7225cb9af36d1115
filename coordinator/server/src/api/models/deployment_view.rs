//! Converts deployments to response messages.

use std::collections::BTreeMap;

use runyard_consensus::RaftRole;
use runyard_evaluation::watch::{FeedbackDifference, FeedbackSums, ScoreSums};
use runyard_leader::deploy::health;
use runyard_leader::deploy::starting_server::starting_server;
use runyard_leader::deployment_access::{describe_key_requirement, requires_key};
use runyard_leader::routes::{deployment_urls, gateways_keeping_keys, replica_address};
use runyard_pipeline::git_requirements::without_credentials;
use runyard_proto::agent::{self as wire, RevisionReport};
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{AlarmCause, Deployment, Revision, RevisionState, Task};
use runyard_support::wall_ms;
use runyard_types::states::AlarmKind;
use runyard_types::{DurationMs, Protocol, TimestampMs};

use crate::context::ServerContext;

pub(super) fn deployment(
    ctx: &ServerContext,
    state: &State,
    deployment: &Deployment,
) -> v1::Deployment {
    let rolling = deployment.rolling_revision();
    let newest = deployment.revisions.last();
    // Show the deployment's current activity. The outcome of an earlier revision is shown with that
    // revision.
    let state_label = match (rolling, deployment.serving) {
        (Some(rolling), _) => rolling.state,
        (None, Some(_)) => RevisionState::Serving,
        (None, None) => newest.map_or(RevisionState::Retired, |newest| newest.state),
    };

    let shown_revision = rolling
        .or_else(|| deployment.serving.and_then(|number| deployment.revision(number)))
        .or(newest);
    let is_staging = shown_revision.is_some_and(Revision::is_staging);
    let protocol = shown_revision.map(|revision| revision.spec.protocol).unwrap_or_default();
    let addresses =
        if protocol == Protocol::None { Vec::new() } else { deployment_urls(state, deployment) };

    // A follower, which answers stale reads, gets no reports.
    let verdict = if ctx.replicated.raft_status().role == RaftRole::Leader {
        health::current_health(&ctx.soft_state, state, ctx.replicated.elapsed(state), deployment)
    } else {
        health::recorded_health(deployment)
    };

    let mut view = v1::Deployment {
        project: deployment.project.to_string(),
        name: deployment.name.to_string(),
        model: shown_revision.map(|revision| revision.spec.model.to_string()).unwrap_or_default(),
        alias: shown_revision
            .and_then(|revision| revision.spec.alias.as_ref())
            .map(ToString::to_string)
            .unwrap_or_default(),
        state: state_label.into(),
        health: verdict.as_ref().map(|verdict| String::from(verdict.health)).unwrap_or_default(),
        health_reason: verdict.map(|verdict| verdict.reason).unwrap_or_default(),
        serving_revision: deployment.serving.unwrap_or(0),
        revisions: deployment
            .current_revisions()
            .iter()
            .map(|current| revision(ctx, state, deployment, current))
            .collect(),
        addresses,
        rollout: rolling
            .map(|rolling| rollout(state, deployment, rolling, ctx.replicated.elapsed(state))),
        protocol: match protocol {
            Protocol::Http => "http",
            Protocol::Grpc => "grpc",
            Protocol::None => "none",
        }
        .to_owned(),
        hosts: deployment.hosts().into_iter().cloned().collect(),
        // A follow request asks for approval to serve the version that the alias has moved to.
        rolling_back_from: state.revision_awaiting_rollback(deployment).unwrap_or(0),
        pins: super::pins::of_deployment(state, deployment),
        hotfix_advice: String::new(),
        production_differences: state.production_differences_of(deployment),
        still_serving: Vec::new(),
        waiting_release: state.awaited_follow_request(deployment).map(|request| {
            v1::WaitingRelease {
                model_version: request.version,
                role: request.role.as_str().to_owned(),
                status: state.describe_next_release(deployment).unwrap_or_default(),
                command: deployment.release_approval_command(request.version),
            }
        }),
        capture: super::capture_view::status(ctx, state, deployment),
        published: deployment.is_published(),
        requires_key: protocol != Protocol::None && requires_key(state, deployment),
        key_requirement: match protocol {
            Protocol::Http | Protocol::Grpc => describe_key_requirement(state, deployment),
            Protocol::None => String::new(),
        },
        project_key_names: state
            .project_keys(&deployment.project)
            .map(|(name, _)| name.to_string())
            .collect(),
        gateways_keeping_keys: gateways_keeping_keys(&ctx.soft_state, state, deployment),
        required_approval: (deployment.approval.as_ref())
            .map_or_else(String::new, |approval| approval.role.as_str().to_owned()),
        tier: if is_staging { "staging" } else { "production" }.to_owned(),
        stopped_release: super::deployment_findings::stopped_release(state, deployment, is_staging),
        metrics: super::standing::serving_scores(state, deployment).unwrap_or_default(),
        unserved_alias: super::deployment_findings::unserved_alias(state, deployment),
        summary: String::new(),
        findings: Vec::new(),
        rollback: None,
        live: None,
        warnings: Vec::new(),
        status: String::new(),
        status_notes: Vec::new(),
    };
    view.status = view.describe_status().to_owned();
    view.status_notes = view.describe_status_notes();
    for revision in &mut view.revisions {
        revision.failure = revision.describe_failure().unwrap_or_default().to_owned();
    }
    view
}

fn rollout(
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
    now: DurationMs,
) -> v1::Rollout {
    // Without a serving revision, the steps are skipped.
    let steps = if deployment.serving.is_some() { revision.spec.steps() } else { Vec::new() };
    let steps = steps.into_iter().map(|step| v1::RolloutStep {
        weight_permille: step.weight_permille.into(),
        mirror_permille: step.mirror_permille.into(),
        hold_ms: step.hold.0,
        approval: step.approval.map(|role| role.as_str().to_owned()).unwrap_or_default(),
    });

    // A step's hold starts once the revision has the replicas for its weight.
    let held_ms = if revision.is_below_target_weight() {
        0
    } else {
        now.0.saturating_sub(revision.state_since.0)
    };
    let missing_evidence = revision.progress.missing_evidence.as_ref();

    v1::Rollout {
        revision: revision.number,
        steps: steps.collect(),
        // Counted from 1. It is 0 while the revision starts, and one more than the number of steps
        // while the remaining replicas are replaced.
        step: if revision.state == RevisionState::Canary { revision.progress.step + 1 } else { 0 },
        hold_left_ms: revision.step().map_or(0, |step| step.hold.0.saturating_sub(held_ms)),
        paused_by: revision.progress.paused_by.clone().unwrap_or_default(),
        awaits_approval: revision.progress.awaits_approval,
        status: deployment.describe_rollout(state.wording()).unwrap_or_default(),
        command: if revision.progress.awaits_approval {
            deployment.step_approval_command(revision, state.wording())
        } else {
            String::new()
        },
        held_reason: missing_evidence.map(|missing| missing.reason.clone()).unwrap_or_default(),
    }
}

/// Returns each signal that gateways watch for a regression, as reported by the gateway with the
/// most evidence of one. A signal is blind only if no gateway has a usable sample.
fn signals(reports: &[RevisionReport]) -> Vec<v1::WatchSignal> {
    let rank = |signal: &v1::WatchSignal| {
        let is_blind = !signal.blind_reason.is_empty();
        (signal.evidence, if is_blind { 0 } else { signal.samples }, is_blind)
    };

    let mut strongest: Vec<v1::WatchSignal> = Vec::new();
    for signal in reports.iter().flat_map(|report| &report.signals) {
        match strongest.iter_mut().find(|best| best.name == signal.name) {
            Some(best) if rank(signal) > rank(best) => best.clone_from(signal),
            Some(_) => {}
            None => strongest.push(signal.clone()),
        }
    }
    strongest
}

fn revision(
    ctx: &ServerContext,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> v1::Revision {
    let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
    let reports = ctx.soft_state.revision_reports(&key);
    let connected_reports = ctx.soft_state.current_reports(state, &key);
    let is_live = revision.state.wants_replicas();
    let live_reports = if is_live { reports.as_slice() } else { &[] };
    let replicas = || state.replicas(&deployment.project, &deployment.name, revision.number);
    let release = state.release_of(&deployment.project, revision);
    let original = super::rollback::original_number(deployment, revision);
    // A restart has no deploy task, and serves the release of an earlier run.
    let run = match &revision.task {
        Some(task) => task.run(),
        None if revision.may_be_restart() => release.and_then(|release| release.run.as_ref()),
        None => None,
    };

    v1::Revision {
        number: revision.number,
        restarts: if original < revision.number { original } else { 0 },
        rollback: None,
        failure: String::new(),
        model: revision.spec.model.to_string(),
        latency_ms: sum_by_key(reports.iter().flat_map(|report| &report.latency_ms)),
        outcomes: sum_by_key(reports.iter().flat_map(|report| &report.outcomes)),
        tokens: token_stats(&reports),
        input_models: state.served_inputs(&deployment.project, revision).into_iter().collect(),
        replay: super::replay_view::report(revision),
        unproven: is_live && revision.progress.is_unproven,
        wanted_replicas: if is_live && !revision.spec.is_published() {
            revision.wanted_replicas()
        } else {
            0
        },
        replicas_to_restart: replicas().filter(|task| revision.must_restart(task)).count() as u32,
        model_version: revision.spec.model_version,
        commit: release.map(|release| release.commit.clone()).unwrap_or_default(),
        model_root: revision.spec.model_root.to_string(),
        code_root: revision.spec.code_root.map(|root| root.to_string()).unwrap_or_default(),
        state: revision.state.as_str().to_owned(),
        weight_permille: deployment.weight_of(revision),
        signals: signals(live_reports),
        feedback: feedback_difference(revision, &reports),
        concurrency: live_reports
            .iter()
            .map(|report| report.concurrency)
            .fold(0, u32::saturating_add),
        rejected: reports.iter().map(|report| report.rejected).fold(0, u64::saturating_add),
        alarm: revision.progress.alarm.as_ref().map(|alarm| v1::RevisionAlarm {
            reason: alarm.reason.clone(),
            action: alarm.action.clone(),
            at_ms: alarm.at.0,
            kind: String::from(match alarm.cause {
                AlarmCause::Gateway => AlarmKind::Gateway,
                AlarmCause::Quality => AlarmKind::Quality,
                AlarmCause::Drift | AlarmCause::DriftWithRun => AlarmKind::Drift,
                AlarmCause::ReplacedModel => AlarmKind::ReplacedModel,
            }),
            metric: alarm.metric.clone().unwrap_or_default(),
        }),
        autoscaling: revision.autoscale().map(|rule| v1::Autoscaling {
            min: rule.min,
            max: rule.max,
            target_concurrency: rule.target_concurrency,
            replicas: revision.wanted_replicas(),
        }),
        replicas: replicas()
            .filter(|task| revision.wants_replica(task) || !task.state.is_final())
            .map(|task| {
                let is_ready = !revision.spec.is_published()
                    && health::is_ready(revision, task, &connected_reports);
                replica(ctx, state, task, is_ready)
            })
            .collect(),
        requests: reports.iter().map(|report| report.requests).sum::<u64>().max(revision.requests),
        errors: reports.iter().map(|report| report.errors).sum::<u64>().max(revision.errors),
        // The sequential test's evidence of a regression.
        e_value: reports.iter().map(|report| report.e_value).fold(0.0, f64::max),
        created_ms: revision.created_at.0,
        reason: revision.reason.clone(),
        run: run.map(ToString::to_string).unwrap_or_default(),
        image: revision.spec.image.as_ref().map(ToString::to_string).unwrap_or_default(),
        git_commits: (revision.spec.python.iter().flat_map(|python| &python.git_commits))
            .map(|(key, commit)| (without_credentials(key), commit.clone()))
            .collect(),
    }
}

fn feedback_difference(
    revision: &Revision,
    reports: &[RevisionReport],
) -> Option<v1::FeedbackDifference> {
    let sums = |sums: Option<wire::ScoreSums>| {
        let wire::ScoreSums { count, weights, squared_weights, scores, squared_scores } =
            sums.unwrap_or_default();
        ScoreSums { count, weights, squared_weights, scores, squared_scores }
    };
    let gateways: Vec<FeedbackSums> = (reports.iter().filter_map(|report| report.feedback))
        .map(|it| FeedbackSums {
            old_revision: it.old_revision,
            new: sums(it.own),
            old: sums(it.old),
        })
        .collect();

    let is_sticky = revision.spec.options.traffic.sticky_header.is_some();
    let FeedbackDifference { old_revision, samples, old_samples, mean, old_mean, interval } =
        FeedbackDifference::of(&gateways, is_sticky)?;
    let (low, high) = interval.unzip();
    Some(v1::FeedbackDifference {
        old_revision,
        samples,
        old_samples,
        mean,
        old_mean,
        difference: mean - old_mean,
        low,
        high,
        level: FeedbackDifference::LEVEL,
    })
}

fn token_stats(reports: &[RevisionReport]) -> Option<v1::TokenStats> {
    let all = || reports.iter().filter_map(|report| report.tokens.as_ref());
    let sum = |count: fn(&v1::TokenStats) -> u64| all().map(count).fold(0, u64::saturating_add);
    all().next().map(|_| v1::TokenStats {
        answers: sum(|it| it.answers),
        uncounted_answers: sum(|it| it.uncounted_answers),
        prompt_tokens: sum(|it| it.prompt_tokens),
        completion_tokens: sum(|it| it.completion_tokens),
        first_token_ms: sum_by_key(all().flat_map(|it| &it.first_token_ms)),
        first_token_sum_ms: sum(|it| it.first_token_sum_ms),
    })
}

fn sum_by_key<'a, K: Ord + Clone + 'a>(
    counts: impl Iterator<Item = (&'a K, &'a u64)>,
) -> BTreeMap<K, u64> {
    let mut sums = BTreeMap::<K, u64>::new();
    for (key, count) in counts {
        let sum = sums.entry(key.clone()).or_default();
        *sum = sum.saturating_add(*count);
    }
    sums
}

fn replica(ctx: &ServerContext, state: &State, task: &Task, is_ready: bool) -> v1::Replica {
    let worker = task.attempts.last().and_then(|attempt| attempt.workers.first());
    let address = task.attempts.last().and_then(|attempt| match worker {
        Some(worker) if attempt.listens_on_loopback && worker.port != 0 => {
            Some(format!("127.0.0.1:{}", worker.port))
        }
        _ => replica_address(state, attempt),
    });
    v1::Replica {
        task: task.key.to_string(),
        node: worker.map(|worker| worker.node.to_string()).unwrap_or_default(),
        address: address.unwrap_or_default(),
        ready: is_ready,
        state: task.state.as_str().to_owned(),
        starting_server: starting_server(&ctx.soft_state, state, TimestampMs(wall_ms()), task),
    }
}
