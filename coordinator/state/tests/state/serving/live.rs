//! Tests looks at captured traffic, and the alarms that they raise.

use std::sync::Arc;

use runyard_state::entity::{
    Capture, CapturedRows, LiveFinding, LiveLook, ReleaseSources, ReplacedFall, ServerSources,
    SourceKind, SubmittedFile, TriggerDeclaration,
};
use runyard_state::{
    Command, CommitCapture, DataTriggerChange, NewCapturedVersion, RecordLook, RevisionStep,
    RevisionUpdate, SubmitRun, VersionContent,
};
use runyard_types::{
    CaptureSettings, DatasetName, Digest, DurationMs, LabelSettings, OnAlarm, TimestampMs,
};

use super::{alarm, two_revisions, update};
use crate::common::{TestEnv, project};
use crate::deployments::{advance, back, deploy, remove, states};

const DRIFT: Option<bool> = Some(true);
const FALL: Option<bool> = Some(false);

fn traffic() -> DatasetName {
    "traffic".parse().expect("a name")
}

/// Returns a state in which revision 1 serves, revision 2 starts, and a row has been captured.
fn capturing(on_alarm: OnAlarm) -> TestEnv {
    let mut env = two_revisions(|options| options.watch.on_alarm = on_alarm);
    let deployment = env.deployment().name.clone();
    let capture = Capture::new(project(), deployment, CaptureSettings::new(traffic()));
    env.state.captures.insert_mut((project(), traffic()), Arc::new(capture));

    let time = Some(TimestampMs(1));
    let version = NewCapturedVersion {
        content: VersionContent { root: Digest::of(b"rows"), bytes: 1, files: 1 },
        current: CapturedRows {
            rows: 1,
            labelled: 0,
            oldest: time,
            newest: time,
            first_file_end: time,
        },
        new_rows: 1,
        new_labels: 0,
        principal: None,
    };
    env.ok(Command::CommitCapture(Box::new(CommitCapture {
        project: project(),
        dataset: traffic(),
        commits: 0,
        base: 0,
        dropped_fields: Vec::new(),
        consumed: Vec::new(),
        version: Some(version),
        waiting_labels: None,
        label_delivery: None,
        skipped: Default::default(),
    })));
    env
}

/// Like [`capturing`], but revision 2 serves and revision 1 is warm.
fn rolled_out(on_alarm: OnAlarm) -> TestEnv {
    let mut env = capturing(on_alarm);
    env.ok(advance(2, RevisionStep::Serving));
    env
}

/// Returns the next look, which has read new rows and labels, and found drift, a fall, or nothing.
fn look(env: &TestEnv, found: Option<bool>) -> Command {
    let added = env.deployment().next_look_number();
    look_at(env, [added, added], found.as_slice())
}

/// Returns the next look, for which each of `found` says whether it is drift.
fn look_at(env: &TestEnv, [rows_added, labels_added]: [u64; 2], found: &[bool]) -> Command {
    let basis = env.state.live_basis(env.deployment()).expect("traffic is watched");
    let revision = basis.revision;
    let look = LiveLook {
        basis,
        number: env.deployment().next_look_number(),
        earlier_looks: env.state.earlier_looks(env.deployment()),
        replaced_fall: None,
        report: Digest::of(b"report"),
        labelled_until: None,
        used_fields: Default::default(),
        rows_added,
        labels_added,
        findings: found
            .iter()
            .map(|&is_drift| LiveFinding { is_drift, reason: "it changed".into(), metric: None })
            .collect(),
    };
    let training_summary = Some(Digest::of(b"summary"));
    update(revision, RevisionUpdate::RecordLook(Box::new(RecordLook { look, training_summary })))
}

fn raise(revision: u32, epoch: u32) -> Command {
    update(revision, RevisionUpdate::RaiseLiveAlarm { epoch })
}

/// Raises the alarm of revision 2 for a new look, and returns what was done about it.
fn action_for(env: &mut TestEnv, found: Option<bool>) -> String {
    env.ok(look(env, found));
    env.ok(raise(2, env.deployment().revisions[1].progress.watch_epoch));
    env.deployment().revisions[1].progress.alarm.clone().map(|it| it.action).unwrap_or_default()
}

#[test]
fn looks_are_counted_once_each_and_anew_for_another_model() {
    let mut env = capturing(OnAlarm::Notify);
    let first = look(&env, None);
    env.ok(first.clone());
    env.restart();
    env.refused(first);
    assert_eq!(env.deployment().next_look_number(), 2);

    let late = look(&env, FALL);
    env.ok(advance(2, RevisionStep::Serving));
    env.refused(late);
    assert_eq!(env.deployment().look_at_serving_model(), None);
    assert_eq!(env.deployment().next_look_number(), 1);

    // The count of looks for live quality continues.
    for _ in 0..2 {
        assert_eq!(env.state.earlier_looks(env.deployment()), 1);
        env.ok(look(&env, None));
    }
}

#[test]
fn alarm_names_the_fallen_metric_from_state_version_7() {
    let mut env = rolled_out(OnAlarm::Notify);
    let mut command = look(&env, FALL);
    let Command::UpdateRevision(change) = &mut command else { unreachable!() };
    let RevisionUpdate::RecordLook(record) = &mut change.update else { unreachable!() };
    record.look.findings[0].metric = Some("f1".into());

    env.state.version = 6;
    env.refused(command.clone());
    env.state.version = 7;
    env.ok(command);
    env.ok(raise(2, 0));
    env.restart();

    let raised = env.deployment().revisions[1].progress.alarm.as_ref().expect("an alarm");
    assert_eq!(raised.metric.as_deref(), Some("f1"));
}

/// Records a look that finds a fall of revision 1, and returns the alarm's reason at revision 2.
fn find_replaced_fall(env: &mut TestEnv, reason: &str) -> String {
    let mut command = look(env, None);
    let Command::UpdateRevision(change) = &mut command else { unreachable!() };
    let RevisionUpdate::RecordLook(record) = &mut change.update else { unreachable!() };
    record.look.replaced_fall = Some(ReplacedFall { revisions: [1].into(), reason: reason.into() });
    env.ok(command);
    env.restart();
    env.deployment().revisions[1].progress.alarm.clone().expect("an alarm").reason
}

#[test]
fn fall_of_a_replaced_model_notifies_once_and_rolls_nothing_back() {
    let mut env = rolled_out(OnAlarm::Rollback);
    let deployment = env.deployment();
    let replaced = deployment.replaced_models(&deployment.revisions[1], TimestampMs(0));
    assert_eq!(replaced, [&deployment.revisions[0]]);

    assert_eq!(find_replaced_fall(&mut env, "first"), "first");
    assert_eq!(find_replaced_fall(&mut env, "second"), "first");
    env.refused(raise(2, 0));
    assert_eq!(states(&env), ["warm", "serving"]);

    // Its cool-down hides no other alarm.
    assert!(action_for(&mut env, DRIFT).contains("drift affects every revision"));
}

#[test]
fn fall_of_a_replaced_model_does_not_end_another_alarms_cool_down() {
    let mut env = rolled_out(OnAlarm::Notify);
    action_for(&mut env, FALL);
    assert_eq!(find_replaced_fall(&mut env, "replaced"), "it changed");
    assert!(env.deployment().revisions[0].progress.past_live_alarms.has_any_fall());
}

#[test]
fn with_a_label_delay_a_fall_is_repeated_with_new_rows() {
    let mut env = capturing(OnAlarm::Notify);
    env.ok(back(None));
    let mut capture = Capture::clone(env.state.capture(&project(), &traffic()).expect("a capture"));
    capture.settings.labels =
        Some(LabelSettings { delay: DurationMs(1000), default: None, within: None });
    env.state.captures.insert_mut((project(), traffic()), Arc::new(capture));

    for rows in [10, 11] {
        env.ok(look_at(&env, [rows, 5], &[false]));
        env.ok(raise(1, 0));
        env.ok(update(1, RevisionUpdate::ExpireAlarm { epoch: 0 }));
        env.refused(raise(1, 0));
    }
}

#[test]
fn finding_waits_for_a_rollout_and_is_raised_once() {
    let mut env = capturing(OnAlarm::Notify);
    env.ok(look(&env, FALL));
    env.refused(raise(1, 0));

    env.ok(back(None));
    env.ok(raise(1, 0));
    env.ok(update(1, RevisionUpdate::ExpireAlarm { epoch: 0 }));
    env.refused(raise(1, 0));
}

#[test]
fn drift_never_rolls_back_and_does_not_hide_a_fall() {
    let mut env = rolled_out(OnAlarm::Rollback);
    assert!(action_for(&mut env, DRIFT).contains("drift affects every revision"));
    assert_eq!(states(&env), ["warm", "serving"]);
    env.ok(look(&env, DRIFT));
    env.refused(raise(2, 0));

    action_for(&mut env, FALL);
    assert_eq!(states(&env), ["serving", "rolled_back"]);
    let rollbacks = format!("{:?}", env.state.model_rollbacks);
    assert!(rollbacks.contains("by the watch on live quality: it changed"), "{rollbacks}");
}

#[test]
fn fall_is_repeated_only_with_new_labels_and_drift_only_with_new_rows() {
    let mut env = capturing(OnAlarm::Notify);
    env.ok(back(None));
    // Returns the cause of the alarm for a look that finds both, and ends its cool-down.
    let mut alarm_for = |rows: u64, labels: u64| {
        env.ok(look_at(&env, [rows, labels], &[false, true]));
        let deployment = env.deployment();
        let is_drift = deployment.finding_to_raise(&deployment.revisions[0])?.is_drift;
        env.ok(raise(1, 0));
        env.ok(update(1, RevisionUpdate::ExpireAlarm { epoch: 0 }));
        env.restart();
        Some(is_drift)
    };

    assert_eq!(alarm_for(10, 5), FALL);
    assert_eq!(alarm_for(10, 5), None);
    assert_eq!(alarm_for(11, 5), DRIFT);
    assert_eq!(alarm_for(11, 5), None);
    assert_eq!(alarm_for(11, 6), FALL);
}

#[test]
fn live_alarm_does_not_hide_a_gateways() {
    let mut env = rolled_out(OnAlarm::Notify);
    action_for(&mut env, DRIFT);
    env.ok(alarm(2, 0));
}

#[test]
fn only_the_end_of_a_gateways_alarm_starts_the_gateways_tests_again() {
    let mut env = rolled_out(OnAlarm::Notify);
    if env.deployment().revisions[1].progress.is_unproven {
        env.ok(update(2, RevisionUpdate::Prove));
    }
    let expire = |env: &mut TestEnv| {
        env.ok(update(2, RevisionUpdate::ExpireAlarm { epoch: 0 }));
        env.deployment().revisions[1].progress.watch_epoch
    };

    action_for(&mut env, DRIFT);
    assert_eq!(expire(&mut env), 0);
    env.ok(alarm(2, 0));
    assert_eq!(expire(&mut env), 1);
}

/// Starts a revision with the serving model, another code snapshot and this `serve.py`.
fn start_server(env: &mut TestEnv, code: &str) -> u32 {
    let deployment = env.deployment();
    let number = deployment.newest_revision_number() + 1;
    let mut server = ServerSources::default();
    server.sources.add(SourceKind::Declared, "file serve.py", &code);
    let servers = [(deployment.name.clone(), server)].into();

    let spec = deployment.serving_revision().expect("one serves").spec.clone();
    let run = env.submit(
        "version: 2\nname: server\nstages:\n  serve: { deploy: { name: digits, model: \
         digits@champion, run: x, capture: { to: traffic } } }\n",
    );
    env.resolve();

    let mut command = deploy(spec.model_version, Some(&format!("{run}/serve")));
    let Command::Deploy(new) = &mut command else { unreachable!() };
    new.spec = spec;
    new.spec.code_root = Some(Digest::of(&number.to_le_bytes()));
    new.sources = Some(ReleaseSources { servers, ..Default::default() });
    env.ok(command);
    number
}

fn watched(env: &TestEnv) -> Vec<u32> {
    let serving = env.deployment().serving_revision().expect("one serves");
    let revisions = env.state.watched_revisions(env.deployment(), serving);
    revisions.iter().map(|revision| revision.number).collect()
}

#[test]
fn rows_of_a_revision_that_rolls_out_or_was_rolled_back_do_not_count_for_its_model() {
    let mut env = rolled_out(OnAlarm::Notify);
    start_server(&mut env, "other");
    assert_eq!(watched(&env), [2]);

    env.ok(advance(3, RevisionStep::Serving));
    assert_eq!(watched(&env), [2, 3]);
    env.ok(back(None));
    assert_eq!(watched(&env), [2]);
}

#[test]
fn rows_of_another_server_count_until_they_have_shown_a_fall() {
    let mut env = rolled_out(OnAlarm::Notify);
    let serve = |env: &mut TestEnv, code: &str| {
        let number = start_server(env, code);
        env.ok(advance(number, RevisionStep::Serving));
        watched(env)
    };

    assert_eq!(serve(&mut env, "faulty"), [2, 3]);
    env.ok(look(&env, FALL));
    env.ok(raise(3, 0));

    assert_eq!(serve(&mut env, "faulty"), [3, 4]);
    assert_eq!(serve(&mut env, "fixed"), [5]);
    assert_eq!(serve(&mut env, "faster"), [5, 6]);
    // The false-alarm rate is not renewed.
    assert_eq!(env.deployment().next_look_number(), 2);
}

#[test]
fn rows_of_a_fall_found_after_replacement_do_not_count_against_a_fixed_server() {
    let mut env = rolled_out(OnAlarm::Notify);
    let number = start_server(&mut env, "fixed");
    env.ok(advance(number, RevisionStep::Serving));

    let mut deployment = env.deployment().clone();
    deployment.revisions[1].progress.past_live_alarms.has_replaced_fall = true;
    let serving = &deployment.revisions[2];
    assert_eq!(env.state.watched_revisions(&deployment, serving), [serving]);
}

#[test]
fn fall_starts_a_run_although_drift_has_just_started_one() {
    let mut env = rolled_out(OnAlarm::Run);
    if env.deployment().revisions[1].progress.is_unproven {
        env.ok(update(2, RevisionUpdate::Prove));
    }
    let text = "version: 2\nname: again\nstages:\n  serve: { deploy: { name: digits, model: \
                digits@champion, run: x, watch: { on-alarm: run } } }\n";
    let submission = env.submission(text);
    let file = SubmittedFile {
        name: "runyard.yaml".into(),
        text: text.into(),
        params: Default::default(),
    };
    let declaration = TriggerDeclaration::from_pipeline(&submission.pipeline);
    let data_trigger = declaration.map(|it| DataTriggerChange::Declare(it, file));
    env.ok(Command::SubmitRun(Box::new(SubmitRun { data_trigger, ..submission })));

    assert_eq!(action_for(&mut env, DRIFT), "starting pipeline again");
    assert_eq!(action_for(&mut env, FALL), "starting pipeline again");

    // A finding whose run is held back stays, and gets its run after the cool-down.
    env.ok(update(2, RevisionUpdate::ExpireAlarm { epoch: 0 }));
    assert!(action_for(&mut env, FALL).contains("no run starts during the cool-down"));
    env.ok(update(2, RevisionUpdate::ExpireAlarm { epoch: 0 }));
    assert!(env.deployment().finding_to_raise(&env.deployment().revisions[1]).is_some());
}

#[test]
fn report_and_summary_are_kept_until_the_deployment_is_removed() {
    let mut env = rolled_out(OnAlarm::Notify);
    let kept = |env: &TestEnv| {
        let wanted = [Digest::of(b"report"), Digest::of(b"summary")];
        let mut count = 0;
        env.state.for_each_blob_ref(|blob| count += usize::from(wanted.contains(&blob.digest)));
        count
    };

    env.ok(look(&env, None));
    env.refused(update(2, RevisionUpdate::ForgetLook));
    assert_eq!(kept(&env), 2);
    env.ok(remove());
    assert_eq!(kept(&env), 0);
}
