//! Tests the runs that users start at a ref or as a repeat.

use runyard_state::entity::{ManualStart, RunPolicy, TriggerEvent};
use runyard_types::Outcome;

use super::{ONE, connected, pull, push, repository, submit, triggered, work};

fn by_user(policy: RunPolicy) -> RunPolicy {
    RunPolicy { manual: Some(Box::new(ManualStart::default())), ..policy }
}

#[test]
fn manual_runs_stand_for_no_event_and_report_nothing() {
    let mut env = connected();
    let at_main = triggered("refs/heads/main", "c1", TriggerEvent::Manual);
    let policies = [at_main.clone(), at_main, push("other", "c1"), pull("c1", |_| {})];
    for policy in policies {
        let (run, existed) = submit(&mut env, ONE, by_user(policy));
        assert!(!existed, "{run}");
        work(&mut env, &format!("{run}/a"), Outcome::Succeeded);
    }

    let stored = env.state.ci.repositories.get(&repository()).expect("the repository");
    assert!(stored.pull_requests.is_empty() && stored.decisions.is_empty());
    assert_eq!(stored.last_push_run("refs/heads/other", "runyard.yaml"), None);
    assert_eq!(env.state.ci.outbox.keys().count(), 0);

    assert_eq!(submit(&mut env, ONE, push("other", "c1")), ("one-5".to_owned(), false));
    assert_eq!(submit(&mut env, ONE, by_user(push("other", "c1"))), ("one-6".to_owned(), false));
    env.check_replay();
}
