//! Tests the verdict and the report of a replay.

use super::*;

fn answer(status: u32, body: &str) -> ReplayAnswer {
    let failure = if status < 400 { String::new() } else { format!("status {status}") };
    ReplayAnswer { status, failure, body: body.to_owned().into(), is_too_large: false }
}

fn too_large() -> ReplayAnswer {
    ReplayAnswer { is_too_large: true, ..answer(200, "") }
}

/// Adds requests whose IDs are their positions.
fn tally(answers: impl IntoIterator<Item = (ReplayAnswer, ReplayAnswer)>) -> ReplayTally {
    let mut tally = ReplayTally::default();
    for (id, (old, new)) in answers.into_iter().enumerate() {
        let answers = AnswerPair { old, new };
        tally.add(&id.to_string(), "/predict", &answers, answers.is_regression());
    }
    tally
}

fn changed_fields(old: &str, new: &str) -> Vec<String> {
    let details = tally([(answer(200, old), answer(200, new))]).into_details();
    details.fields.into_iter().map(|field| field.name).collect()
}

#[test]
fn only_failures_of_the_new_revision_alone_fail_the_replay() {
    let outcome = |statuses: &[(u32, u32)], is_interrupted| {
        let answers = statuses.iter().map(|(old, new)| (answer(*old, "1"), answer(*new, "1")));
        tally(answers).outcome(is_interrupted)
    };

    assert_eq!(outcome(&[(200, 200), (500, 500), (500, 200)], false), ReplayOutcome::Passed);
    assert_eq!(outcome(&[(200, 200), (200, 422)], false), ReplayOutcome::Failed);
    assert_eq!(outcome(&[(422, 422), (500, 400)], false), ReplayOutcome::Inconclusive);
    assert_eq!(outcome(&[], false), ReplayOutcome::Skipped);
    assert_eq!(outcome(&[(200, 200)], true), ReplayOutcome::Interrupted);
    assert_eq!(outcome(&[(200, 500)], true), ReplayOutcome::Failed);
}

#[test]
fn second_try_clears_the_new_revision_unless_the_old_one_only_refuses_the_repetition() {
    let pair = |old, new| AnswerPair { old: answer(old, "1"), new: answer(new, "1") };
    let is_confirmed = |old, new| pair(200, 500).after_second_try(pair(old, new)).is_regression();

    assert!(is_confirmed(200, 500) && is_confirmed(409, 500));
    assert!(!is_confirmed(200, 200) && !is_confirmed(503, 500));
}

#[test]
fn answers_are_compared_by_value() {
    for (old, new, expected) in [
        (r#"{"a": 1, "b": [2.0, 1e2]}"#, r#"{"b":[2,100],"a":1.0}"#, &[][..]),
        ("9007199254740993", "9007199254740992", &["(answer)"]),
        (r#"{"p":[{"c":1},{"c":2}]}"#, r#"{"p":[{"c":3},{"c":4}]}"#, &["p[].c"]),
        (r#"{"a":null,"p":[1]}"#, r#"{"b":null,"p":[1,2]}"#, &["a", "b", "p"]),
        ("plain", "plain", &[]),
        ("plain", "other", &["(answer)"]),
    ] {
        assert_eq!(changed_fields(old, new), expected, "{old} and {new}");
    }
}

#[test]
fn fields_that_always_change_do_not_hide_a_changed_class() {
    let answers = (0..100).map(|id| {
        let (class, score) = if id == 70 { ("dog", 0.75) } else { ("cat", 0.500_000_1) };
        let new = format!(r#"{{"class":"{class}","score":{score},"at":"later"}}"#);
        (answer(200, r#"{"class":"cat","score":0.5,"at":"now"}"#), answer(200, &new))
    });
    let fields = tally(answers).into_details().fields;

    let found: Vec<_> = fields
        .iter()
        .map(|it| (&*it.name, it.changed, it.largest_difference, &*it.examples[0].request_id))
        .collect();
    assert_eq!(
        found,
        [("at", 100, None, "0"), ("score", 100, Some(0.25), "70"), ("class", 1, None, "70")]
    );
    assert_eq!(fields[0].examples.len(), 5);
}

#[test]
fn answer_that_is_too_large_from_only_one_revision_has_changed() {
    let tally = tally([(answer(200, "{}"), too_large()), (too_large(), answer(200, ""))]);
    assert_eq!((tally.counts().changed, tally.counts().uncompared), (2, 0));

    let fields = tally.into_details().fields;
    assert_eq!((fields.len(), &*fields[0].name, fields[0].changed), (1, "(size)", 2));
}

#[test]
fn report_is_bounded_and_quotes_only_json() {
    let changed = (0..60).map(|id| (answer(200, "{}"), answer(200, &format!(r#"{{"{id}":1}}"#))));
    let failed = (0..30).map(|_| (answer(200, "{}"), answer(500, "ann@example.com")));
    let tally = tally(changed.chain(failed).chain([(too_large(), too_large())]));

    let counts = tally.counts();
    assert_eq!((counts.changed, counts.failed, counts.uncompared, counts.retried), (60, 30, 1, 0));
    assert!(tally.has_enough_failures());

    let details = tally.into_details();
    assert_eq!((details.fields.len(), details.has_more_fields), (50, true));
    assert_eq!((details.failures.len(), &*details.failures[0].problem), (20, "status 500"));
}

#[test]
fn max_changed_limits_the_share_of_the_compared_answers() {
    let limited = |max_changed_permille| {
        let compared = ["1", "1", "1", "2"].map(|new| (answer(200, "1"), answer(200, new)));
        let others = [(too_large(), too_large()), (answer(500, "1"), answer(500, "1"))];
        ReplayTally { max_changed_permille, ..tally(compared.into_iter().chain(others)) }
    };
    for tally in [limited(None), limited(Some(250))] {
        assert_eq!((tally.outcome(false), tally.max_changed_note()), (ReplayOutcome::Passed, None));
    }

    let strict = limited(Some(249));
    assert_eq!(strict.outcome(true), ReplayOutcome::Interrupted);
    let mut replay = runyard_state::entity::Replay::new(strict.outcome(false), 1);
    (replay.counts, replay.note) = (strict.counts(), strict.max_changed_note().expect("a note"));
    assert_eq!(
        replay.summary(),
        "replay failed: 1 of 4 answers changed; `max-changed` allows 24.9%, so raise it if the \
         changes are intended, or add the changed fields to `capture.drop` if they are IDs or times and \
         requests have no fields of those names"
    );
}

#[test]
fn max_changed_that_cannot_be_checked_stops_all_but_a_repair() {
    for (answers, expected) in [
        ((answer(401, "1"), answer(401, "1")), ReplayOutcome::Interrupted),
        ((too_large(), too_large()), ReplayOutcome::Interrupted),
        ((answer(500, "1"), answer(200, "1")), ReplayOutcome::Passed),
    ] {
        let limited = ReplayTally { max_changed_permille: Some(100), ..tally([answers]) };
        assert_eq!(limited.outcome(false), expected);
        assert!(limited.max_changed_note().is_some_and(|note| note.contains("no answers")));
    }
}

#[test]
fn changed_fields_of_a_stream_are_named_but_not_quoted() {
    let stream = |id: u32| answer(200, &format!("event: start\ndata: {{\"id\":{id},\"a\":1}}\n\n"));
    let fields = tally([(stream(1), stream(2))]).into_details().fields;
    assert_eq!(
        (fields.len(), &*fields[0].name, &*fields[0].examples[0].new_value),
        (1, "[].id", "")
    );
}
