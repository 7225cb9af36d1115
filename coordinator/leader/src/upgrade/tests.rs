//! Tests rolling agent upgrades: batches, settling, failures and skipped nodes.

use std::collections::BTreeMap;

use runyard_proto::agent::{NodeHealth, UpgradeReport};
use runyard_state::entity::{AgentBinary, Liveness};
use runyard_state::{BeginUpgrade, Command, SetHealth, SetLiveness, StepUpgrade};
use runyard_test_state::StateFixture;
use runyard_types::{Digest, DurationMs, NodeName};
use tokio::sync::mpsc;

use super::{HEALTHY_TIMEOUT_MS, due_commands};
use crate::soft_state::LeaderSoftState;

const SETTLE_MS: u64 = 30_000;

struct UpgradeFixture {
    env: StateFixture,
    live: LeaderSoftState,
}

fn name(text: &str) -> NodeName {
    text.parse().expect("a name")
}

impl UpgradeFixture {
    /// Begins an upgrade of `nodes`, whose agents support upgrades, `batch` at a time.
    fn new(nodes: &[&str], batch: u32) -> Self {
        let mut fleet = Self { env: StateFixture::new(), live: LeaderSoftState::new() };
        for node in nodes {
            fleet.env.node(node, &[]);
            fleet.connect(node, true);
        }
        let program = AgentBinary { root: Digest::of(b"new"), bytes: 3 };
        fleet.env.ok(Command::BeginUpgrade(BeginUpgrade {
            version: "2.0.0".into(),
            binaries: BTreeMap::from([("linux".to_owned(), program)]),
            nodes: nodes.iter().map(|node| name(node)).collect(),
            batch_size: batch,
            settle_time: DurationMs(SETTLE_MS),
            takeover_timeout: DurationMs(60_000),
            principal: "ops".into(),
        }));
        fleet
    }

    fn connect(&self, node: &str, upgrade: bool) {
        let (send, _) = mpsc::channel(4);
        self.live.open_session(
            &name(node),
            send,
            &runyard_proto::agent::Hello { upgrades: upgrade, ..Default::default() },
        );
    }

    /// Runs one leader pass, applies its commands and describes each of them.
    fn pass(&mut self) -> Vec<String> {
        let commands = due_commands(&self.live, &self.env.state, self.env.state.clock.elapsed);
        let told = commands.iter().map(|command| match command {
            Command::StepUpgrade(StepUpgrade { node, step }) => {
                let word = format!("{step:?}");
                format!("{node} {}", word.split([' ', '{']).next().unwrap_or_default())
            }
            other => panic!("{other:?}"),
        });
        let told = told.collect();
        for command in commands {
            self.env.ok(command);
        }
        told
    }

    /// Reports the outcome of the node's upgrade, as its agent would. An empty `failed` means
    /// success.
    fn says(&self, node: &str, failed: &str) {
        let upgrade = self.env.state.upgrade.as_ref().expect("begun");
        let order = upgrade.nodes[&name(node)].order().expect("it was asked").number;
        let done = failed.is_empty();
        let report = UpgradeReport { order, done, failed: failed.to_owned() };
        let health = NodeHealth { upgrade: Some(report), ..NodeHealth::default() };
        self.live.set_health(&name(node), health);
    }

    fn state(&self) -> &'static str {
        self.env.state.upgrade.as_ref().expect("begun").state.as_str()
    }
}

#[test]
fn outdated_agent_is_asked_to_upgrade() {
    let mut fleet = UpgradeFixture::new(&["n1"], 1);
    fleet.env.set_agent_version("n1", "0.1.0");
    assert_eq!(fleet.pass(), ["n1 Ask"]);
}

#[test]
fn next_upgrade_batch_starts_after_previous_batch_stays_healthy() {
    let mut fleet = UpgradeFixture::new(&["n1", "n2", "n3"], 2);
    assert_eq!(fleet.pass(), ["n1 Ask", "n2 Ask"]);
    assert_eq!(fleet.pass(), [""; 0], "nobody has said anything");
    fleet.says("n1", "");
    assert_eq!(fleet.pass(), ["n1 Settle"]);
    fleet.env.pass(SETTLE_MS);
    assert_eq!(fleet.pass(), ["n1 Finish"]);
    assert_eq!(fleet.pass(), [""; 0], "the other one of the batch is not there yet");
    fleet.says("n2", "");
    assert_eq!(fleet.pass(), ["n2 Settle"]);
    // The node is briefly unreachable, which restarts its settling period.
    for liveness in [Liveness::Unreachable, Liveness::Ready] {
        fleet.env.pass(SETTLE_MS / 2);
        fleet.env.ok(Command::SetLiveness(SetLiveness { node: name("n2"), liveness }));
    }
    fleet.env.pass(SETTLE_MS / 2);
    assert_eq!(fleet.pass(), [""; 0]);
    fleet.env.pass(SETTLE_MS / 2);
    assert_eq!(fleet.pass(), ["n2 Finish"]);
    assert_eq!(fleet.pass(), ["n3 Ask"]);
    fleet.says("n3", "");
    fleet.pass();
    fleet.env.pass(SETTLE_MS);
    fleet.pass();
    assert_eq!(fleet.state(), "done");
}

#[test]
fn upgrade_halts_if_a_node_does_not_return_healthy() {
    let mut fleet = UpgradeFixture::new(&["n1", "n2"], 1);
    fleet.pass();
    fleet.says("n1", "the new version was not kept");
    assert_eq!(fleet.pass(), ["n1 Fail"]);
    assert_eq!((fleet.state(), fleet.pass().len()), ("halted", 0), "nobody else is asked");

    let mut fleet = UpgradeFixture::new(&["n1", "n2"], 1);
    fleet.pass();
    fleet.says("n1", "");
    fleet.pass();
    let trouble = Some("its disk is full".to_owned());
    fleet.env.ok(Command::SetHealth(SetHealth {
        node: name("n1"),
        health_problem: trouble,
        is_leaving: false,
    }));
    fleet.env.pass(SETTLE_MS + HEALTHY_TIMEOUT_MS + 1);
    assert_eq!(fleet.pass(), ["n1 Fail"]);
    let reason = fleet.env.state.upgrade.as_ref().expect("begun").reason.clone();
    assert!(reason.contains("its disk is full"), "{reason}");
}

#[test]
fn upgrade_skips_unsupported_agents_and_handles_unreachable_nodes_last() {
    let mut fleet = UpgradeFixture::new(&["n1", "n2", "n3"], 1);
    fleet.connect("n1", false);
    let away = SetLiveness { node: name("n2"), liveness: Liveness::Unreachable };
    fleet.env.ok(Command::SetLiveness(away));
    assert_eq!(fleet.pass(), ["n3 Ask", "n1 Leave"]);
    fleet.says("n3", "");
    fleet.pass();
    fleet.env.pass(SETTLE_MS);
    assert_eq!(fleet.pass(), ["n3 Finish"]);
    assert_eq!(fleet.pass(), ["n2 Leave"]);
    assert_eq!(fleet.state(), "done");
}
