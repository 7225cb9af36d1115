//! Tests of parameters that choose files, and of a run's date.

use std::collections::BTreeMap;

use runyard_pipeline::{
    Code, Day, Diagnostic, Input, day_of_firing, include_matches, parse_with_params,
    resolve_date_param, snapshot_warnings,
};

use crate::common::{accepted, name, refused, rendered};

const INCLUDE: &str = "{ from: 'dataset://events', include: ['DAY/', schema.json] }";
const SCHEDULED: &str = "version: 3
name: t
params: { day: latest, other: x, size: 1 }
triggers: { schedule: [{ cron: '30 0 * * *', tz: Europe/Berlin, date: { param: day, days-before: 1 } }] }
stages:
  export: { run: export, outputs: { rows: rows } }
  train: { run: train, inputs: { rows: export.rows } }
";

fn day(value: &str) -> BTreeMap<String, String> {
    [("day".to_owned(), value.to_owned())].into()
}

/// Parses an input in which `DAY` stands for the parameter.
fn input(text: &str, value: &str) -> Result<Input, Vec<Diagnostic>> {
    let text = text.replace("DAY", "${{ params.day }}");
    let file = format!(
        "version: 3\nname: t\nparams: {{ day: a }}\nstages: {{ a: {{ run: x, inputs: {{ i: {text} }} }} }}\n"
    );
    let pipeline = parse_with_params("runyard.yaml", &file, &day(value))?.pipeline;
    Ok(pipeline.stages[0].inputs[&name("i")].clone())
}

#[test]
fn value_is_one_name_within_the_written_path() {
    for source in ["s3://lake/events/DAY/", "mount:/events/DAY", "file:events/DAY"] {
        let quoted = format!("'{source}'");
        let chosen = input(&quoted, "2026-03-02").expect("valid");
        assert_eq!(chosen.source.to_string(), source.replace("DAY", "2026-03-02"));
        assert_eq!(chosen.chosen_patterns, ["*"]);

        for value in ["", ".", "..", "../b", "/b", "a/b", "a\\b"] {
            for text in [quoted.as_str(), INCLUDE] {
                assert_eq!(input(text, value).expect_err(value)[0].code, Code::BadPath);
            }
        }
    }
    for source in ["'s3://lake-DAY/events'", "'https://example.com/DAY'", "'DAY'"] {
        let problems = input(source, "a").expect_err(source);
        assert!(problems.iter().any(|it| it.code == Code::Interpolation), "{problems:?}");
    }
}

#[test]
fn value_in_a_pattern_matches_only_itself() {
    for value in ["b", "*", "**", "?", "[a]", "{a,b}", "!b"] {
        let chosen = input(INCLUDE, value).expect(value);
        assert!(include_matches(&chosen.include, &format!("{value}/rows.csv")), "{value}");
        assert!(!include_matches(&chosen.include, "a/rows.csv"), "{value}");
        assert_eq!(chosen.chosen_patterns, chosen.include[..1]);
    }
}

#[test]
fn chosen_files_can_be_optional_if_they_are_fetched() {
    assert!(input("{ from: 's3://lake/DAY/', optional: true }", "a").expect("valid").optional);
    assert!(input("{ from: 's3://lake/DAY/', optional: true, fetch: false }", "a").is_err());
    assert!(input("{ from: 's3://lake/a/', optional: true }", "a").is_err());
}

#[test]
fn chosen_test_data_and_its_parameter_are_both_part_of_the_test() {
    for test in ["inputs: [data]", "params: [day]"] {
        let file = format!(
            "{SCHEDULED}  eval:\n    run: x\n    evaluates: {{ model: export.rows }}\n    results: r.csv\n    \
             inputs: {{ data: 'mount:/events/${{{{ params.day }}}}' }}\n    test: {{ {test} }}\n"
        );
        let pipeline = accepted(&file).pipeline;
        let test = pipeline.stage("eval").and_then(|it| it.test.as_ref()).expect("a test");
        assert!(test.inputs.contains("data") && test.params.contains("day"));
    }
}

#[test]
fn schedule_counts_calendar_days_in_its_time_zone() {
    let schedule = accepted(SCHEDULED).pipeline.triggers.schedule.remove(0);
    // 00:30 on 30 March in Berlin, after a day of 23 hours.
    let firing: jiff::Timestamp = "2026-03-29T22:30:00Z".parse().expect("a time");
    assert_eq!(
        day_of_firing(&schedule, firing.as_millisecond().unsigned_abs()),
        "2026-03-29".parse().ok()
    );
}

#[test]
fn date_needs_one_string_parameter() {
    accepted(&SCHEDULED.replace("day: latest", "day: { type: string }"));
    for (old, new, expected) in [
        ("param: day", "param: night", "unknown parameter `night`"),
        ("param: day", "param: size", "cannot hold every date"),
        ("tz:", "params: { day: x }, tz:", "both `date` and `params`"),
        ("[{", "[{ cron: '@daily', date: { param: other } }, {", "two date parameters"),
    ] {
        let file = SCHEDULED.replace(old, new);
        let text = rendered(&file, &refused(&file));
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn date_parameter_takes_a_date_or_its_default() {
    let mut pipeline = accepted(SCHEDULED).pipeline;
    for value in ["2024-02-29", "latest"] {
        assert_eq!(resolve_date_param(&mut pipeline, "", &day(value)), Ok(()));
    }
    for value in ["2026-02-29", "2026-3-1", "20260301", "2026-03-01T00:00", ""] {
        assert!(resolve_date_param(&mut pipeline, "", &day(value)).is_err(), "{value}");
    }
    assert!(resolve_date_param(&mut pipeline, "other", &day("2026-03-01")).is_err());

    let [first, last] = ["2024-02-28", "2024-03-01"].map(|it| it.parse::<Day>().expect("a date"));
    assert_eq!((first.through(last).count(), last.through(first).count()), (3, 0));
}

#[test]
fn trigger_that_always_gets_the_default_date_gives_one_warning() {
    for (default, trigger, expected) in [
        ("'2026-03-01'", "", 0),
        ("'2026-03-01'", "push: { branches: [main] },", 1),
        ("'2026-03-01'", "push: { params: { day: '2026-03-01' } },", 0),
        ("latest", "push: { branches: [main] },", 0),
    ] {
        let file = SCHEDULED
            .replace("latest", default)
            .replace("schedule:", &format!("{trigger} schedule:"));
        let warnings = snapshot_warnings(&accepted(&file).pipeline, &[], &[]).concat();
        assert_eq!(warnings.matches("works on 2026-03-01").count(), expected, "{file}");
    }
}
