//! Tests every cause against every rule. The design page shows this table.

use runyard_state::RolloutAction;

use crate::cluster::Cluster;
use crate::team::alias_move;

/// What the design page says, and a scenario that shows it, starting from [`Cluster::live`].
type Cell = (&'static str, fn(&mut Cluster) -> &mut Cluster);

const HEADER: &str = "\
| Cause | 1. Only what passed | 2. Champion is live | 3. If it is older | 4. After a rollback | 5. Never stuck | 6. No change |
|---|---|---|---|---|---|---|
";

const TABLE: [(&str, [Cell; 6]); 9] = [
    ("Gate", GATE),
    ("Person moves an alias", PERSON),
    ("Stage's MLflow call", MLFLOW_CALL),
    ("Deploy stage", DEPLOY_STAGE),
    ("Followed alias", FOLLOWED_ALIAS),
    ("Approval", APPROVAL),
    ("Retry", RETRY),
    ("Alarm", ALARM),
    ("Rollback", ROLLBACK),
];

const GATE: [Cell; 6] = [
    ("another pipeline's compares, or waits", |cluster| {
        cluster.edit_pipeline("name: m", "name: other").train("b").has_live(2);
        cluster.edit_pipeline(", margin: 2pt", "").train("c");
        cluster.says("other-2/gate", "belongs to pipeline m").has_live(2)
    }),
    ("alias is pending until production", |cluster| {
        cluster.stall("m-2/smoke").train("b").has_alias("champion", "2 pending");
        cluster.resume("m-2/smoke").has_live(2)
    }),
    ("alias stays", |cluster| {
        cluster.stall("m-2/train").train("b").train("c").resume("m-2/train");
        cluster.says("m-2/gate", "newer commit").has_live(2)
    }),
    ("waits", |cluster| {
        cluster.is_training_repeatable = false;
        cluster.train("b").roll_back().push_readme();
        cluster.says("m-3/gate", "file layers.py").has_live(1)
    }),
    ("a revert that scores lower waits", |cluster| {
        cluster.train("b").fail("m-3/gate").train("first").says("m-3/gate", "restores m@1");
        cluster.has_live(2).approve("m-3/gate").has_live(3)
    }),
    ("no new version", |cluster| {
        assert_eq!(cluster.push_readme().model().versions.len(), 1);
        cluster.has_history("live")
    }),
];

const PERSON: [Cell; 6] = [
    ("a gate's alias needs an admin's reason", |cluster| {
        cluster.train("b").refuses(alias_move("champion", 1), "protected").has_live(2)
    }),
    ("is final, and ends pending moves", |cluster| {
        cluster.train("b").stall("m-3/smoke").train("c").override_champion(1).has_live(1);
        cluster.fail("m-3/smoke").resume("m-3/smoke").has_live(1)
    }),
    ("exempt", |cluster| cluster.train("b").override_champion(1).has_live(1)),
    ("needs an admin's reason", |cluster| {
        cluster.train("b").roll_back().refuses(alias_move("best", 2), "rolled back");
        cluster.override_champion(2).has_live(2)
    }),
    ("ends a waiting rollout", |cluster| {
        cluster.train("b").require_rollout_approval().train("c").serves(2);
        cluster.override_champion(1).says("m-3/serve", "m@champion is pinned").has_live(1)
    }),
    ("no new revision", |cluster| cluster.override_champion(1).has_revisions(1)),
];

const MLFLOW_CALL: [Cell; 6] = [
    ("a gate's alias stays, and the run says so", |cluster| {
        cluster.train("b").stall("m-3/train").train("c").call_mlflow("m-3/train", "champion", 1);
        cluster.has_event("m@champion was not moved").has_live(2)
    }),
    ("a pending alias stays", |cluster| {
        cluster.stall("m-2/smoke").train("b").call_mlflow("m-2/smoke", "champion", 2);
        cluster.has_alias("champion", "2 pending")
    }),
    ("alias stays", |cluster| {
        cluster.stall("m-2/train").stall("m-3/smoke").train("b").train("c");
        cluster.call_mlflow("m-3/smoke", "best", 2).call_mlflow("m-2/train", "best", 1);
        cluster.has_alias("best", "2")
    }),
    ("alias stays off those weights", |cluster| {
        cluster.train("b").roll_back().stall("m-3/train").push_readme();
        cluster.call_mlflow("m-3/train", "best", 2).has_alias("best", "none")
    }),
    ("never waits", |cluster| {
        cluster.require_approval().train("b").stall("m-3/train").train("c");
        cluster.call_mlflow("m-3/train", "best", 2).has_alias("best", "2").serves(1)
    }),
    ("never makes a revision", |cluster| {
        cluster.train("b").stall("m-3/train").train("c").call_mlflow("m-3/train", "best", 2);
        let revisions = cluster.ship("m@best").deployment().revisions.len();
        cluster.call_mlflow("m-3/train", "best", 1).has_alias("best", "1").has_revisions(revisions)
    }),
];

const DEPLOY_STAGE: [Cell; 6] = [
    ("serves what its own gate passed", |cluster| {
        cluster.stall("m-2/smoke").stall("m-3/smoke").train("b").train("c");
        cluster.resume("m-2/smoke").serves(2).has_alias("champion", "3 pending")
    }),
    ("if it fails, the alias returns", |cluster| {
        cluster.fail("m@2").train("b").has_live(1).has_history("live stopped")
    }),
    ("is skipped", |cluster| {
        cluster.stall("m-2/smoke").train("b").train("c").resume("m-2/smoke");
        cluster.has_live(3).has_history("replaced superseded live")
    }),
    ("waits", |cluster| {
        cluster.train("b").roll_back().ship("m@2").says("ship-1/serve", "rolled back");
        cluster.has_live(1).approve("ship-1/serve").serves(2)
    }),
    ("supersedes a waiting rollout", |cluster| {
        cluster.require_rollout_approval().train("b").edit("codec.py", "fixed").ship("m@1");
        cluster.says("m-2/serve", "superseded by ship-1").has_revisions(3).has_live(1)
    }),
    ("no new revision", |cluster| {
        cluster.push_readme().says("m-2/serve", "no change").has_revisions(1);
        cluster.edit("codec.py", "faster").push().has_revisions(2)
    }),
];

const FOLLOWED_ALIAS: [Cell; 6] = [
    ("waits for the deployment's `approval:`", |cluster| {
        cluster.require_approval().train("b").approve("m-2/serve").override_champion(1);
        cluster.serves(2).control_rollout(RolloutAction::Promote).has_live(1)
    }),
    ("if it fails, the alias returns", |cluster| {
        cluster.train("b").fail("m@3").override_champion(1).has_live(2)
    }),
    ("is dropped once a later run deploys", |cluster| {
        cluster.require_approval().train("b").approve("m-2/serve").override_champion(1);
        cluster
            .set_pin("m@champion", false)
            .train("c")
            .approve("m-3/serve")
            .has_live(3)
            .has_revisions(3)
    }),
    ("is not followed again", |cluster| {
        cluster.train("b").override_champion(1).roll_back().has_live(2).has_revisions(3)
    }),
    ("a later move replaces one that waits", |cluster| {
        cluster.train("b").require_approval().train("c").approve("m-3/serve");
        cluster.override_champion(1).override_champion(2).serves(3);
        cluster.control_rollout(RolloutAction::Promote).has_live(2).has_revisions(4)
    }),
    ("no new revision for the same files", |cluster| {
        cluster.train("b").train("first").has_live(3).override_champion(1).has_revisions(3)
    }),
];

const APPROVAL: [Cell; 6] = [
    ("binds other pipelines too", |cluster| {
        cluster.require_approval().train("b").approve("m-2/serve").ship("m@1");
        cluster.serves(2).approve("ship-1/serve").serves(1)
    }),
    ("if refused, the alias returns", |cluster| {
        cluster.require_approval().train("b").has_alias("champion", "2 pending");
        cluster.reject("m-2/serve").has_live(1).has_history("live rejected")
    }),
    ("frees what a person submitted later", |cluster| {
        cluster.train("b").run_commit(0, |_| {}).says("m-3/gate", "newer commit");
        cluster.has_live(2).approve("m-3/gate").has_live(3)
    }),
    ("lifts only the rollbacks that it named", |cluster| {
        cluster.train("b").roll_back().train("c").roll_back().push_readme();
        cluster.approve("m-4/gate").has_live(4);
        cluster.train("b").says("m-5/gate", "rolled back").has_live(4)
    }),
    ("a newer release supersedes the request", |cluster| {
        cluster.require_approval().train("b").train("c").says("m-2/serve", "superseded by m-3");
        cluster.approve("m-3/serve").has_live(3)
    }),
    ("no new revision", |cluster| {
        cluster
            .require_approval()
            .edit_pipeline("      rollout:", "      replicas: 2\n      rollout:");
        cluster.push().approve("m-2/serve").has_revisions(1)
    }),
];

const RETRY: [Cell; 6] = [
    ("asks for approval again", |cluster| {
        cluster.require_approval().fail("m@2").train("b").approve("m-2/serve");
        cluster.retry("m-2").serves(1).approve("m-2/serve").has_live(2)
    }),
    ("alias is pending again", |cluster| {
        cluster.fail("m-2/smoke").train("b").has_live(1).stall("m@2").retry("m-2");
        cluster.has_alias("champion", "2 pending").resume("m@2").has_live(2)
    }),
    ("is skipped, or refused", |cluster| {
        cluster.fail("m-2/smoke").train("b").train("c").retry("m-2");
        cluster.says("m-2/serve", "superseded").has_live(3)
    }),
    ("waits", |cluster| {
        cluster.stall("m@2").train("b").roll_back().retry("m-2");
        cluster.says("m-2/gate", "rolled back").has_live(1)
    }),
    ("brings a superseded run back", |cluster| {
        cluster.require_approval().train("b").train("c").reject("m-3/serve").has_live(1);
        cluster.retry("m-2").approve("m-2/serve").has_live(2)
    }),
    ("no new revision", |cluster| {
        cluster.fail("m-2/smoke").push_readme().retry("m-2");
        cluster.says("m-2/serve", "no change").has_revisions(1)
    }),
];

const ALARM: [Cell; 6] = [
    ("returns only to what has served", |cluster| {
        cluster.fail("m@2").train("b").train("c").raise_alarm().serves(1)
    }),
    ("alias returns", |cluster| cluster.train("b").raise_alarm().has_live(1)),
    ("exempt", |cluster| cluster.train("b").train("c").push_readme().raise_alarm().has_live(2)),
    ("pins, or for a stored older file keeps the sources out", |cluster| {
        cluster.is_training_repeatable = false;
        cluster.train("b").raise_alarm().push_readme().has_history("live rolled_back waiting")
    }),
    ("needs no approval", |cluster| {
        cluster.require_approval().train("b").approve("m-2/serve").raise_alarm().has_live(1)
    }),
    ("takes a warm revision, even with the same sources", |cluster| {
        cluster.is_training_repeatable = false;
        cluster.train("b").push_readme().has_live(3).raise_alarm().has_live(2)
    }),
];

const ROLLBACK: [Cell; 6] = [
    ("returns only to what has served", |cluster| {
        cluster.fail("m@2").train("b").train("c").roll_back().serves(1)
    }),
    ("alias returns", |cluster| cluster.train("b").roll_back().has_live(1)),
    ("exempt", |cluster| cluster.train("b").train("c").roll_back().roll_back().has_live(1)),
    ("pins, or for a stored older file keeps the sources out", |cluster| {
        cluster.is_training_repeatable = false;
        cluster.train("b").roll_back().push_readme().has_live(1);
        cluster.train("fixed").has_history("replaced rolled_back superseded live")
    }),
    ("needs no approval", |cluster| {
        cluster.require_approval().train("b").approve("m-2/serve").roll_back().has_live(1)
    }),
    ("skips releases with the same sources", |cluster| {
        cluster.is_training_repeatable = false;
        cluster.train("b").push_readme().has_live(3).roll_back().has_live(1)
    }),
];

#[test]
fn every_cause_keeps_every_rule() {
    let mut failures = Vec::new();
    for (cause, cells) in TABLE {
        for ((claim, scenario), rule) in cells.into_iter().zip(1..) {
            if std::panic::catch_unwind(|| _ = scenario(&mut Cluster::live())).is_err() {
                failures.push(format!("{cause}, rule {rule}: {claim}"));
            }
        }
    }

    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn design_page_shows_the_table() {
    let rows = TABLE.map(|(cause, cells)| {
        format!("| {cause} | {} |\n", cells.map(|(claim, _)| claim).join(" | "))
    });
    let table = format!("{HEADER}{}", rows.concat());

    let page = include_str!("../../../../docs/design/serving.md");
    assert!(page.contains(&table), "docs/design/serving.md must have:\n{table}");
}
