use runyard_pipeline::day_of_firing;

use super::*;

const HEAD: &str = "0123456789abcdef0123456789abcdef01234567";
const HOUR_MS: u64 = 3_600_000;
const CHANGE: Change<'_> =
    Change { message: "tune", paths: None, pipeline_file: "runyard.yaml", imported_files: &[] };
const MAIN: PushFacts<'_> = PushFacts { git_ref: "refs/heads/main", is_release: true };
const PULL: PullRequestFacts<'_> =
    PullRequestFacts { base: "main", fork: false, draft: false, labels: &[], requested_by: None };

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

fn is_waiting(decision: &Result<Approval, NoRun>) -> bool {
    matches!(decision, Err(NoRun::Reported(CheckOutcome::Waiting(_))))
}

#[test]
fn tag_named_like_a_release_branch_is_not_a_release() {
    assert!(is_release_ref(&[], Some("main"), "refs/heads/main"));
    assert!(!is_release_ref(&[], Some("main"), "refs/tags/main"));
    assert!(!is_release_ref(&[], None, "refs/tags/main"));
    let patterns = strings(&["release/*", "!release/old", "refs/tags/v*"]);
    for (git_ref, expected) in [
        ("refs/heads/release/1", true),
        ("refs/tags/v1", true),
        ("refs/heads/release/old", false),
        ("refs/tags/release/1", false),
        ("refs/heads/v1", false),
        ("refs/heads/refs/tags/v1", false),
        ("refs/heads/main", false),
    ] {
        assert_eq!(is_release_ref(&patterns, Some("main"), git_ref), expected, "{git_ref}");
    }
}

#[test]
fn release_wildcard_must_say_whether_it_means_branches_or_tags() {
    assert!(check_release_pattern("v*").expect_err("ambiguous").contains("refs/tags/v*"));
    for pattern in ["main", "release/*", "refs/tags/v*", "refs/heads/**"] {
        assert_eq!(check_release_pattern(pattern), Ok(()), "{pattern}");
    }
}

#[test]
fn paths_skip_a_commit_unless_it_changes_the_pipeline_file() {
    let trigger = PushTrigger { paths: strings(&["src/**"]), ..PushTrigger::default() };
    let decide = |paths: &[&str]| {
        decide_push(&trigger, MAIN, Change { paths: Some(&strings(paths)), ..CHANGE })
    };
    assert_eq!(decide(&["README.md"]), Err(no_matching_path()));
    assert_eq!(decide(&["README.md", "src/a/b.py"]), Ok(()));
    assert_eq!(decide(&["runyard.yaml"]), Ok(()));
    let gate = strings(&["gate.yaml"]);
    let imported = Change { paths: Some(&gate), imported_files: &gate, ..CHANGE };
    assert_eq!(decide_push(&trigger, MAIN, imported), Ok(()));
    assert_eq!(decide_push(&trigger, MAIN, CHANGE), Ok(()), "unknown changes run");
}

#[test]
fn moved_submodule_matches_the_paths_of_a_pull_request() {
    let trigger = PullRequestTrigger { paths: strings(&["lib/*.py"]), ..Default::default() };
    let change = Change { paths: Some(&strings(&["lib", "lib/"])), ..CHANGE };
    assert_eq!(decide_pull_request(&trigger, PULL, change), Ok(Approval::NotNeeded));
}

#[test]
fn skip_ci_is_ignored_on_a_release_tag_and_reported_on_a_release_branch() {
    let every_ref = strings(&["*"]);
    let trigger =
        PushTrigger { branches: every_ref.clone(), tags: every_ref, ..Default::default() };
    let change = Change { message: "1.0 [skip ci]", ..CHANGE };
    let decide =
        |git_ref, is_release| decide_push(&trigger, PushFacts { git_ref, is_release }, change);

    assert_eq!(decide("refs/tags/v1", true), Ok(()));
    assert!(matches!(decide("refs/tags/v1", false), Err(NoRun::Ignored(_))));
    assert!(matches!(decide("refs/heads/topic", false), Err(NoRun::Ignored(_))));
    let on_release_branch = decide("refs/heads/main", true);
    assert!(matches!(on_release_branch, Err(NoRun::Reported(CheckOutcome::Waiting(_)))));
}

#[test]
fn skip_ci_does_not_pass_a_pull_requests_check() {
    let change = Change { message: "tune\n\n[skip ci]", ..CHANGE };
    assert!(is_waiting(&decide_pull_request(&PullRequestTrigger::default(), PULL, change)));
}

#[test]
fn pull_request_waits_until_ready_labelled_or_requested() {
    let decide = |start: Start, pull| {
        decide_pull_request(&PullRequestTrigger { start, ..Default::default() }, pull, CHANGE)
    };
    let (label, labels) = (|| Start::Label("gpu".into()), strings(&["gpu"]));
    assert!(is_waiting(&decide(Start::Always, PullRequestFacts { draft: true, ..PULL })));
    assert!(is_waiting(&decide(label(), PULL)));
    assert!(is_waiting(&decide(Start::Comment, PULL)));
    let labelled = PullRequestFacts { labels: &labels, ..PULL };
    assert_eq!(decide(label(), labelled), Ok(Approval::NotNeeded));
    let requested = PullRequestFacts { requested_by: Some("owner"), ..PULL };
    assert_eq!(decide(Start::Comment, requested), Ok(Approval::NotNeeded));
    let fork = PullRequestFacts { fork: true, ..labelled };
    assert_eq!(decide(label(), fork), Ok(Approval::Pending), "a label approves no commit");
}

#[test]
fn run_command_applies_only_to_the_commit_it_was_written_for() {
    assert!(requests_run("/runyard run\r\nthanks", HEAD, true));
    assert!(!requests_run("/runyard run", HEAD, false));
    assert!(requests_run("/runyard run 0123456789ab", HEAD, false));
    for other in
        ["/runyard run 0123", "/runyard run ffffffffffff", "> /runyard run", "", "/runyard"]
    {
        assert!(!requests_run(other, HEAD, true), "{other}");
    }
}

#[test]
fn outage_leads_to_one_run_or_none() {
    let hourly = |missed| Schedule {
        cron: "0 * * * *".into(),
        tz: "UTC".into(),
        missed,
        params: Default::default(),
        date: None,
    };
    let (handled, last) = (490_000 * HOUR_MS, 490_030 * HOUR_MS);
    assert_eq!(latest_firing(&hourly(Missed::Once), handled, handled + HOUR_MS - 1), None);
    assert_eq!(
        latest_firing(&hourly(Missed::Once), handled, last + HOUR_MS / 2),
        Some(Firing::Due(last))
    );
    let skipping = hourly(Missed::Skip);
    assert_eq!(latest_firing(&skipping, handled, last + HOUR_MS / 2), Some(Firing::Missed(last)));
    assert_eq!(latest_firing(&skipping, handled, last + 20_000), Some(Firing::Due(last)));
}

#[test]
fn late_firing_keeps_its_date_and_names_the_missed_days() {
    let file = "version: 3\nname: t\nparams: { day: x }\nstages: { a: { run: x } }\n\
                triggers: { schedule: { cron: '0 23 * * *', date: { param: day } } }\n";
    let schedule =
        runyard_pipeline::parse("f", file).expect("parses").pipeline.triggers.schedule.remove(0);
    let due_ms = 71 * HOUR_MS;

    assert_eq!(latest_firing(&schedule, 0, 80 * HOUR_MS), Some(Firing::Due(due_ms)));
    assert_eq!(day_of_firing(&schedule, due_ms), "1970-01-03".parse().ok());
    let warning = missed_days_warning("f", &schedule, 0, due_ms).expect("two days were missed");
    assert!(warning.contains("--days day=1970-01-01..1970-01-02"), "{warning}");
    assert_eq!(missed_days_warning("f", &schedule, 48 * HOUR_MS, due_ms), None);
    assert_ne!(schedule_name(&schedule), schedule_name(&Schedule { date: None, ..schedule }));
}

#[test]
fn newest_seven_missed_days_run_once_each_and_older_ones_are_listed() {
    let file = "version: 3\nname: t\nparams: { day: x }\nstages: { a: { run: x } }\n\
                triggers: { schedule: { cron: '0 3,9 * * *', date: { param: day } } }\n";
    let schedule =
        runyard_pipeline::parse("f", file).expect("parses").pipeline.triggers.schedule.remove(0);
    let at = |day: u64, hour: u64| (day * 24 + hour) * HOUR_MS;
    let due_ms = at(10, 9);

    assert!(missed_firings(&schedule, at(9, 9), due_ms).is_empty());
    assert_eq!(missed_firings(&schedule, at(7, 9), due_ms), [at(8, 9), at(9, 9)]);
    assert_eq!(missed_days_warning("f", &schedule, at(7, 9), at(8, 9)), None);

    let missed = missed_firings(&schedule, 0, due_ms);
    assert_eq!(missed, [3, 4, 5, 6, 7, 8, 9].map(|day| at(day, 9)));
    let warning = missed_days_warning("f", &schedule, 0, missed[0]).expect("three more days");
    assert!(warning.contains("--days day=1970-01-01..1970-01-03"), "{warning}");

    let skipping = Schedule { missed: Missed::Skip, ..schedule.clone() };
    for other in [skipping, Schedule { date: None, ..schedule }] {
        assert!(missed_firings(&other, 0, due_ms).is_empty());
    }
}
