//! Tests for the `GetQueue` RPC: collapsed backlogs, deferred tasks and unreadable projects.

use runyard_leader::LeaderSoftState;
use runyard_scheduler::Reservation;
use runyard_state::entity::Role;
use runyard_test_state::StateFixture;
use runyard_types::ProjectName;

use super::*;

/// Queues six tasks in each of two projects. `max-parallel` defers the last of each.
fn two_backlogs() -> (StateFixture, QueueReport) {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.devices("n1", 1);
    for project in ["default", "secret"] {
        let stage = "{ run: x, resources: { gpu: 1 }, \
                     matrix: { axes: { n: [0, 1, 2, 3, 4, 5] }, max-parallel: 5 } }";
        let name: ProjectName = project.parse().expect("a name");
        env.submit_to(&name, &format!("version: 3\nname: {project}\nstages: {{ a: {stage} }}\n"));
        for index in 0..6 {
            let key = TaskKey::parse(&name, &format!("{project}-1/a[{index}]")).expect("a task");
            env.queue_task(key, Vec::new());
        }
    }
    let report = queue_report(&LeaderSoftState::new(), &env.state, env.state.clock.elapsed);
    (env, report)
}

fn rows(answer: &QueueResponse) -> Vec<String> {
    let row = |it: &QueueEntry| {
        format!("{}-{} {} ×{} {}", it.position, it.last_position, it.task, it.tasks, it.status)
    };
    answer.items.iter().map(row).collect()
}

#[test]
fn interleaved_backlogs_get_one_entry_each_and_deferred_tasks_come_last() {
    let (env, report) = two_backlogs();
    let grants = Grants::everywhere(Role::Viewer);
    let expected = [
        "1-9 default-1/a[0] ×5 waiting",
        "2-10 secret-1/a[0] ×5 waiting",
        "0-0 default-1/a[5] ×1 deferred",
        "0-0 secret-1/a[5] ×1 deferred",
    ];
    assert_eq!(
        rows(&response(&env.state, &report, &grants, false, env.state.clock.elapsed)),
        expected
    );
    let each = response(&env.state, &report, &grants, true, env.state.clock.elapsed);
    let tasks: Vec<String> = each.items.iter().take(10).map(|it| it.task.clone()).collect();
    assert_eq!(tasks, report.waiting.iter().map(ToString::to_string).collect::<Vec<_>>());
}

#[test]
fn unreadable_projects_appear_only_as_totals() {
    let (env, mut report) = two_backlogs();
    let task = report.waiting.iter().find(|key| key.project.as_str() == "secret").cloned();
    report.reservations.push(Reservation {
        task: task.expect("it waits"),
        nodes: vec!["n1".parse().expect("a name")],
        starts_within_ms: None,
        borrowers: Vec::new(),
    });
    let mut grants = Grants::default();
    grants.projects.insert(ProjectName::default_project(), Role::Viewer);
    for all in [false, true] {
        let answer = response(&env.state, &report, &grants, all, env.state.clock.elapsed);
        assert!(!format!("{answer:?}").contains("secret"), "{answer:?}");
        let hidden = answer.items.iter().filter(|it| it.hidden);
        assert!(hidden.clone().all(|it| it.user.is_empty() && it.resources.is_none()));
        assert_eq!(hidden.map(|it| it.tasks).sum::<u32>(), 6);
        let [own, others] = &answer.projects[..] else { panic!("{answer:?}") };
        assert!(own.project == "default" && others.hidden && answer.reservations[0].hidden);
        assert_eq!((others.gpu.map(|gpu| gpu.waiting), answer.users.len()), (Some(5.0), 1));
    }
}

#[test]
fn every_entry_says_why_it_waits() {
    let (env, report) = two_backlogs();
    let grants = Grants::everywhere(Role::Viewer);
    let answer = response(&env.state, &report, &grants, true, env.state.clock.elapsed);
    assert_eq!(answer.items.len(), 12);
    for entry in &answer.items {
        let expected = if entry.status == "deferred" { "`max-parallel`" } else { "1 node: " };
        assert!(entry.reason.contains(expected), "{entry:?}");
    }
}
