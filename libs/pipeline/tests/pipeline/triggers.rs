//! Tests of `triggers:`, `concurrency:` and `notify:`.

use std::collections::BTreeSet;

use runyard_pipeline::{
    Checkout, Code, Experiments, Forks, IfRunning, Missed, NotifyFormat, NotifyOn, Pipeline,
    PullRequestTrigger, SecretName, Start, missing_secrets,
};

use crate::common::{clean, codes, refused, rendered, with_task};

/// Returns a file with one task and these top-level lines.
fn file(lines: &str) -> String {
    format!("{}{lines}\n", with_task(""))
}

/// Asserts that the file has one diagnostic, which marks `marked` and mentions `words`.
#[track_caller]
fn assert_refused(source: &str, code: Code, marked: &str, words: &str) {
    let found = refused(source);
    let shown = rendered(source, &found);
    let [one] = found.as_slice() else { panic!("{shown}") };
    assert_eq!(one.code, code, "{shown}");
    assert!(source[one.labels[0].span.clone()].contains(marked), "{shown}");
    assert!(format!("{} {:?}", one.message, one.help).contains(words), "{shown}");
}

#[test]
fn empty_triggers_have_the_defaults() {
    for empty in ["", "{}", "null", "[]", "''"] {
        let source = file(&format!("triggers:\n  push: {empty}\n  pull_request: {empty}"));
        let triggers = clean(&source).triggers;
        assert_eq!(triggers.push, Some(Default::default()));
        let merged = PullRequestTrigger { checkout: Checkout::Merge, ..Default::default() };
        assert_eq!(triggers.pull_request, Some(merged));
    }
    let triggers = clean(&file("triggers: { schedule: { cron: '@daily' } }")).triggers;
    let [schedule] = triggers.schedule.as_slice() else { panic!("{triggers:?}") };
    assert_eq!((schedule.tz.as_str(), schedule.missed), ("UTC", Missed::Once));
    assert_eq!((triggers.push, triggers.pull_request), (None, None));
}

#[test]
fn every_key_is_read_and_survives_json() {
    let pipeline = clean(&file(
        r#"params: { lr: 0.1 }
triggers:
  push: { branches: main, tags: ["v*"], paths: ["**", "!docs/**"], params: { lr: 1e-3 } }
  pull_request: { branches: main, paths: src/**, drafts: true, forks: never, start: label, label: gpu }
  schedule: [{ cron: "0 3 * * MON", tz: Europe/Berlin, missed: skip, params: { lr: 2 } }]
concurrency: { group: "${{ params.lr }}-${{ git.branch }}-${{ trigger.pull_request }}", if-running: replace }
notify:
  - { url: SLACK }
  - { url: HOOK, format: json, signing-key: KEY, events: gate-waiting }"#,
    ));
    let push = pipeline.triggers.push.as_ref().expect("push");
    assert_eq!([&push.branches[0], &push.tags[0], &push.paths[1]], ["main", "v*", "!docs/**"]);
    assert_eq!(push.params["lr"], "1e-3");
    let pull = pipeline.triggers.pull_request.as_ref().expect("pull_request");
    assert_eq!((pull.drafts, pull.forks), (true, Forks::Never));
    assert_eq!(pull.start, Start::Label("gpu".into()));
    assert_eq!(pipeline.triggers.schedule[0].missed, Missed::Skip);
    assert_eq!(pipeline.concurrency.as_ref().expect("a group").if_running, IfRunning::Replace);
    let [slack, json] = pipeline.notify.as_slice() else { panic!("two webhooks") };
    assert_eq!((&slack.format, slack.on.len()), (&NotifyFormat::Slack, NotifyOn::ALL.len()));
    assert_eq!(json.secrets().map(SecretName::as_str).collect::<Vec<_>>(), ["HOOK", "KEY"]);
    assert_eq!(json.on, BTreeSet::from([NotifyOn::GateWaiting]));
    let again: Pipeline = serde_json::from_str(&pipeline.to_canonical_json()).expect("JSON");
    assert_eq!(again, pipeline);
}

#[test]
fn start_label_defaults_to_runyard() {
    let triggers = clean(&file("triggers: { pull_request: { start: label } }")).triggers;
    assert_eq!(triggers.pull_request.expect("a trigger").start, Start::Label("runyard".into()));
}

#[test]
fn json_of_a_file_without_these_keys_does_not_mention_them() {
    let json = serde_json::to_value(clean(&file(""))).expect("JSON");
    let keys: BTreeSet<_> = json.as_object().expect("a map").keys().map(String::as_str).collect();
    assert_eq!(keys, BTreeSet::from(["experiments", "name", "params", "stages", "version"]));
}

#[test]
fn invalid_triggers_are_marked_and_explained() {
    let many = format!("push: {{ tags: [{}] }}", vec!["v"; 101].join(", "));
    for (trigger, code, marked, words) in [
        ("dataset: [clicks@3]", Code::BadReference, "clicks@3", "only the dataset's name"),
        ("model: churn", Code::BadReference, "churn", "missing a version or alias"),
        ("model: churn@3", Code::BadReference, "churn@3", "never changes"),
        ("pull-request: {}", Code::UnknownKey, "pull-request", "`pull_request`"),
        ("push: main", Code::WrongType, "main", "a map"),
        ("push: { branches: 'a[' }", Code::BadGlob, "a[", "unclosed"),
        ("push: { branches: refs/heads/main }", Code::BadGlob, "refs/", "remove"),
        ("push: { branches: [] }", Code::OutOfRange, "branches", "empty"),
        ("push: { paths: src/ }", Code::BadGlob, "src/", "append `**`"),
        ("push: { paths: ./src }", Code::BadGlob, "./src", "root"),
        ("push: { paths: ['!docs/**'] }", Code::BadGlob, "paths", "matches nothing"),
        (many.as_str(), Code::OutOfRange, "tags", "the limit is 100"),
        ("pull_request: { label: x }", Code::KeyOutOfPlace, "label", "start: label"),
        ("pull_request: { checkout: merged }", Code::OutOfRange, "merged", "`merge`?"),
        ("pull_request: { forks: alow }", Code::OutOfRange, "alow", "`allow`?"),
        ("schedule: '0 3 * * *'", Code::WrongType, "0 3", "cron:"),
        ("schedule: { tz: UTC }", Code::MissingKey, "schedule", "`cron`"),
        ("schedule: { cron: '0 0 3 * * *' }", Code::BadSchedule, "0 0 3", "found 6"),
        ("schedule: { cron: '61 * * * *' }", Code::BadSchedule, "61", "invalid cron"),
        ("schedule: { cron: '@reboot' }", Code::BadSchedule, "@reboot", "@daily"),
        ("schedule: { cron: '0 0 30 2 *' }", Code::BadSchedule, "30 2", "never fires"),
        ("schedule: { cron: '@daily', tz: Berlin }", Code::BadSchedule, "Berlin", "Berlin`?"),
        ("schedule: { cron: '@daily', tz: Etc/Unknown }", Code::BadSchedule, "Etc", "IANA"),
    ] {
        assert_refused(&file(&format!("triggers: {{ {trigger} }}")), code, marked, words);
    }
    assert_refused(&file("on: [push]"), Code::UnknownKey, "on", "use `triggers`");
    clean(&file("triggers: { schedule: { cron: '0 0 29 2 *' } }"));
}

#[test]
fn trigger_parameters_are_checked_against_their_declarations() {
    let source = |given: &str| {
        let task = with_task("args: flags");
        let params = "params: { epochs: { type: int, min: 1 }, note: a }";
        format!("{task}{params}\ntriggers: {{ push: {{ params: {{ {given} }} }} }}\n")
    };
    clean(&source("epochs: 3"));
    for (given, marked, words) in [
        ("", "push", "required parameter `epochs`"),
        ("epochs: many", "many", "not a valid int"),
        ("epochs: 0", "0", "below the minimum"),
        ("epochs: 1, nots: b", "nots", "`note`?"),
    ] {
        assert_refused(&source(given), Code::TriggerParameter, marked, words);
    }
    let expression = source("epochs: 1, note: '${{ git.branch }}'");
    assert_refused(&expression, Code::Interpolation, "${{", "literal");
}

#[test]
fn trigger_fields_are_typed_and_a_stage_may_still_be_named_trigger() {
    clean(&with_task("if: trigger.kind == 'push' || trigger.pull_request > 0"));
    assert_eq!(codes(&with_task("if: trigger.pull_request == '1'")), ["RY0303"]);
    assert_refused(&with_task("if: trigger.knid == ''"), Code::UnknownName, "knid", "`kind`?");
    let pipeline =
        clean(&format!("{}  trigger: {{ run: x }}\n", with_task("if: trigger.values.k == ''")));
    assert_eq!(pipeline.stages[1].needs[0].as_str(), "trigger");
}

#[test]
fn experiments_are_judged_and_pull_requests_merged_unless_the_file_says_otherwise() {
    let read = |keys: &str| {
        let pipeline = clean(&file(keys));
        (pipeline.experiments, pipeline.triggers.pull_request.expect("a trigger").checkout)
    };
    assert_eq!(read("triggers: { pull_request: {} }"), (Experiments::Judge, Checkout::Merge));
    assert_eq!(
        read("triggers: { pull_request: { checkout: head } }\nexperiments: release"),
        (Experiments::Release, Checkout::Head)
    );
    assert_eq!(clean(&file("")).experiments, Experiments::Judge);
    assert_eq!(codes(&file("experiments: never")).len(), 1);
}

#[test]
fn concurrency_group_uses_only_what_is_known_at_submission() {
    for (expression, code, words) in [
        ("matrix.seed", Code::UnknownName, "not available"),
        ("a.values.key", Code::UnknownName, "not available"),
        ("success()", Code::UnknownName, "status functions"),
        ("params.lr", Code::UnknownName, "unknown parameter"),
        ("[1]", Code::ExpressionType, "list"),
    ] {
        let source = file(&format!("concurrency: {{ group: 'x-${{{{ {expression} }}}}' }}"));
        assert_refused(&source, code, expression, words);
    }
    assert_refused(
        &file("concurrency: { if-running: skip }"),
        Code::MissingKey,
        "concurrency",
        "`group`",
    );
}

#[test]
fn parameter_in_the_group_counts_as_used_and_leaves_the_stages_unchanged() {
    let with = clean(&file("params: { site: a }\nconcurrency: { group: '${{ params.site }}' }"));
    assert_eq!(with.stages, clean(&file("")).stages);
}

#[test]
fn literal_webhook_url_or_key_is_refused_without_being_shown() {
    for notify in [
        "{ url: 'https://hooks.example/s3cr3t' }",
        "https://hooks.example/s3cr3t",
        "{ url: HOOK, format: json, signing-key: s3cr3t+= }",
    ] {
        let source = file(&format!("notify: {notify}"));
        assert_refused(&source, Code::LiteralSecret, "s3cr3t", "runyard secrets set");
        assert!(!rendered(&source, &refused(&source)).contains("s3cr3t"));
    }
}

#[test]
fn invalid_webhooks_are_marked_and_explained() {
    for (keys, code, marked, words) in [
        ("format: json", Code::MissingKey, "json", "signing-key"),
        ("signing-key: KEY", Code::KeyOutOfPlace, "signing-key", "format: json"),
        ("events: [run-faild]", Code::OutOfRange, "run-faild", "`run-failed`?"),
        ("on: [run-failed]", Code::UnknownKey, "on", "use `events`"),
    ] {
        assert_refused(&file(&format!("notify: {{ url: HOOK, {keys} }}")), code, marked, words);
    }
}

#[test]
fn stage_cannot_name_a_notify_secret() {
    for (name, declared) in [("HOOK", ""), ("KEY", "secrets: [KEY]\n")] {
        let task = with_task(&format!("secrets: [{name}]"));
        let notify = "notify: { url: HOOK, format: json, signing-key: KEY }";
        assert_refused(&format!("{task}{declared}{notify}\n"), Code::NotifySecret, name, "notify");
    }
}

#[test]
fn missing_notify_secrets_are_reported_once_each() {
    let source = file("secrets: [KEY]\nnotify: { url: HOOK, format: json, signing-key: KEY }");
    clean(&source);
    let missing = ["HOOK", "KEY"].map(|name| SecretName::new(name).expect("a name")).into();
    let found = missing_secrets("runyard.yaml", &source, &missing);
    let marked: Vec<_> = found.iter().map(|d| &source[d.labels[0].span.clone()]).collect();
    assert_eq!(marked, ["KEY", "HOOK"]);
}

#[test]
fn hints_of_dropped_diagnostics_do_not_attach_to_kept_ones() {
    let unknown: String = (0..200).map(|n| format!("qq{n}: 1\n")).collect();
    let found =
        refused(&file(&format!("{unknown}on: push\nconcurrency: {{ group: a, group: b }}")));
    assert_eq!(found.len(), 200);
    for diagnostic in &found {
        assert_eq!((&diagnostic.help, diagnostic.labels.len()), (&found[0].help, 1));
        assert_eq!(diagnostic.labels[0].text, "unknown key");
    }
}
