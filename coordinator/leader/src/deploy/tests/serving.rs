//! Tests autoscaling during a rollout, and what old gateways receive.

use runyard_pipeline::Autoscale;
use runyard_state::{ApiKeyChange, ChangeProjectKeys, RevisionUpdate};

use super::*;
use crate::deploy::autoscale::scale_command;
use crate::deploy::readiness::{can_retire_warm_revision, have_gateways_reported};
use crate::routes::{check_gateways_support_project_keys, deployment_urls, gateways};

fn autoscaled(states: &[RevisionState]) -> Deployment {
    let rule =
        Autoscale { min: 0, max: 8, target_concurrency: 10, scale_down_after: DurationMs(0) };
    let mut revisions: Vec<_> = (1..).zip(states).map(|(n, it)| revision(n, *it, 0, 0)).collect();
    revisions.iter_mut().for_each(|it| it.spec.options.autoscale = Some(rule));
    deployment(0, revisions)
}

/// Returns the number of replicas that each revision is to have.
fn replicas(live: &LeaderSoftState, deployment: &Deployment) -> Vec<u32> {
    let decide = |it| match scale_command(
        live,
        DurationMs(LONG_AFTER),
        &state(deployment),
        deployment,
        it,
    ) {
        Some(Command::UpdateRevision(command)) => match command.update {
            RevisionUpdate::Scale { replicas, .. } => replicas,
            other => panic!("{other:?}"),
        },
        _ => it.wanted_replicas(),
    };
    deployment.revisions.iter().map(decide).collect()
}

#[test]
fn canary_grows_for_its_next_step_before_it_takes_it() {
    let (live, deployment) =
        (session(), autoscaled(&[RevisionState::Serving, RevisionState::Canary]));
    say(&live, &deployment, RevisionReport { concurrency: 40, ..said(1) });
    say(&live, &deployment, RevisionReport { concurrency: 10, ready_replicas: 1, ..said(2) });
    assert_eq!(replicas(&live, &deployment), [5, 5]);
    let after_hold =
        || next_command(&live, 6_000, &state(&deployment), &deployment, &deployment.revisions[1]).0;
    assert_eq!(after_hold(), None);
    say(&live, &deployment, RevisionReport { concurrency: 10, ready_replicas: 5, ..said(2) });
    assert!(after_hold().is_some());
}

#[test]
fn revision_scales_to_zero_only_when_every_gateway_reports_no_load() {
    let (live, deployment) = (session(), autoscaled(&[RevisionState::Serving]));
    assert_eq!(replicas(&live, &deployment), [1]);
    say(&live, &deployment, said(1));
    assert_eq!(replicas(&live, &deployment), [0]);
}

fn with_gateway_of(version: &str) -> runyard_test_state::StateFixture {
    let mut env = runyard_test_state::StateFixture::new();
    env.state = state(&Deployment { api_keys: Some(BTreeMap::new()), ..promoted() });
    env.state.version = runyard_state::STATE_VERSION;
    env.set_agent_version("gateway", version);
    env
}

fn add_project_key(env: &mut runyard_test_state::StateFixture) {
    let (name, hash) = ("web".parse().expect("a name"), Digest::of(b"key"));
    env.ok(Command::ChangeProjectKeys(ChangeProjectKeys {
        project: promoted().project,
        change: ApiKeyChange::Add { name, hash, rate: None, before_deploy: true },
        principal: "ada".into(),
    }));
}

#[test]
fn only_a_gateway_that_ignores_keys_loses_its_routes() {
    for (version, count) in [("0.1.0", 0), ("0.2.0", 1), ("0.5.0", 1), ("0.6.0", 1)] {
        let state = with_gateway_of(version).state;
        let routes = desired_set::desired_set(&state, 9, 1, &gateway()).routes;
        assert!(routes.iter().all(|route| route.requires_key));

        let urls = deployment_urls(&state, &promoted());
        assert_eq!([routes.len(), urls.len(), gateways(&state).count()], [count; 3], "{version}");
    }
}

#[test]
fn gateway_that_would_leak_a_projects_key_gets_none_of_its_routes() {
    for (version, is_safe) in [("0.5.0", false), ("0.6.0", true)] {
        let mut env = with_gateway_of(version);
        assert_eq!(check_gateways_support_project_keys(&env.state).is_ok(), is_safe);

        add_project_key(&mut env);
        assert_eq!(routes(&env.state).len(), usize::from(is_safe), "{version}");
    }
}

#[test]
fn gateway_without_a_projects_routes_is_neither_awaited_nor_listed() {
    for (version, count) in [("0.5.0", 1), ("0.6.0", 2)] {
        let mut env = with_gateway_of("0.6.0");
        add_project_key(&mut env);
        let mut state = env.state;
        let mut silent = runyard_state::entity::Node::clone(&state.nodes[&gateway()]);
        silent.name = "silent".parse().expect("a name");
        silent.version = version.into();
        silent.gateway = "127.0.0.1:8081".into();
        state.nodes.insert_mut(silent.name.clone(), std::sync::Arc::new(silent));

        let (live, deployment) = (session(), promoted());
        say(&live, &deployment, said(2));
        let [warm, serving] = [1, 2].map(|number| deployment.revision(number).expect("a revision"));
        assert_eq!(have_gateways_reported(&live, &state, &deployment, serving), count == 1);
        assert_eq!(can_retire_warm_revision(&live, &state, &deployment, warm), count == 1);
        assert_eq!(deployment_urls(&state, &deployment).len(), count, "{version}");
        assert_eq!(routes(&state)[0].gateways as usize, count, "{version}");
    }
}
