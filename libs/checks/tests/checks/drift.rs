//! Tests what `drift` finds, and what it says.

use std::collections::BTreeMap;

use runyard_checks::{CheckReport, ColumnRole, DriftReference, compare_tables, run_checks};

use crate::samples::{Generator, Random, sample};
use crate::{parse_checks, write_files};

pub(crate) fn check_drift(
    old: &[(&str, String)],
    new: &[(&str, String)],
    checks: &str,
) -> CheckReport {
    let (old, new) = (write_files(old), write_files(new));
    let reference = DriftReference { label: "d@1".into(), path: old.path().to_owned() };
    run_checks(new.path(), &parse_checks(checks), &BTreeMap::from([(0, reference)]))
}

pub(crate) fn csv(header: &str, rows: u64, row: impl Fn(u64) -> String) -> String {
    (0..rows).fold(format!("{header}\n"), |text, number| text + &row(number) + "\n")
}

fn prices(rows: u64, factor: f64) -> [(&'static str, String); 1] {
    let row = |n: u64| format!("{n},{},c{}", (n % 50) as f64 * factor + factor / 2.0, n % 4);
    [("a.csv", csv("id,price,shop", rows, row))]
}

#[test]
fn bad_exports_are_found_among_twenty_good_columns() {
    let amount: Generator = |random, _| (3.0 + 0.5 * random.normal()).exp().to_string();
    let country: Generator = |random, _| format!("c{}", random.below(10));
    let cases: [(Generator, Generator, &str); 10] = [
        (amount, |random, _| random.either(0.5, "", 20.5), "nulls 0% → "),
        (amount, |random, _| (1e3 * (3.0 + 0.5 * random.normal()).exp()).to_string(), "(× "),
        (amount, |random, _| (2.2 * (3.0 + 0.5 * random.normal()).exp()).to_string(), "(× 2."),
        (amount, |random, _| format!("{} kg", random.below(40)), "100% are now text"),
        (
            |random, _| random.either(0.9, "0", 0.5),
            |random, _| random.either(0.9, "0", 12.7),
            "apart from zeros 0.5 → 12.7 (× 25)",
        ),
        (|_, row| row.to_string(), |_, row| (row * 100).to_string(), "median"),
        (
            |_, row| (1_700_000_000 + row).to_string(),
            |_, row| ((1_700_000_000 + row) * 1000).to_string(),
            "(× 1000)",
        ),
        (country, |random, _| format!("C{}", random.below(10)), "100% of the values are new"),
        (country, |_, row| format!("row {row}"), "values are new"),
        (
            |_, row| format!("text {row}"),
            |random, row| random.either(0.5, "unknown", format!("text {row}")),
            "`unknown` 0% → ",
        ),
    ];

    let mut random = Random::new(7);
    let good_columns = [("good", amount); 20];
    let good = [(); 2].map(|()| sample(&mut random, &good_columns, 0..1000));
    for (old, new, words) in cases {
        let [old, new] = [(old, &good[0]), (new, &good[1])].map(|(generate, good)| {
            let mut table = sample(&mut random, &[("x", generate)], 0..1000);
            table.merge(good);
            table
        });
        let comparison = compare_tables([&old, &new], 0.1);
        let first = &comparison.columns[0];
        assert_eq!((comparison.drifted_columns, first.name.as_str()), (1, "x"), "{words}");
        assert!(first.changes.concat().contains(words), "{words}: {first:?}");
    }
}

#[test]
fn failure_says_which_column_moved_how_and_what_to_do() {
    let report = check_drift(&prices(400, 1.0), &prices(400, 100.0), "{ drift: true }");
    assert_eq!(
        report.failures,
        [
            "column `price` drifted from d@1: median 24.5 → 2450 (× 100), values up to 49.5: 100% → 0%",
            "fix the data, or if the change is expected, `ignore` the column, raise `tolerance` (10%) \
             or compare `against` a newer version",
        ]
    );
    assert_eq!(report.notes, ["identifiers, compared only by nulls, type and repetition: `id`"]);

    let price = &report.drift[0].comparison.columns[0];
    for side in [0, 1] {
        assert!((price.bins.iter().map(|bin| bin.shares[side]).sum::<f64>() - 1.0).abs() < 1e-9);
    }
    assert_eq!((price.bins.len(), price.bins[0].label.as_str()), (20, "0.5 to 4.5"));
}

#[test]
fn settings_choose_the_columns_the_limits_and_the_consequence() {
    let run = |rows, factor, drift: &str| {
        check_drift(&prices(400, 1.0), &prices(rows, factor), &format!("{{ drift: {drift} }}"))
    };
    let passed = "no drift above 10% from d@1 in 3 columns: 400 → 2000 rows";
    assert_eq!(run(2000, 1.0, "true").passed, [passed]);
    for drift in ["{ ignore: [Price] }", "{ columns: [shop] }", "{ tolerance: 95% }"] {
        assert_eq!(run(400, 100.0, drift).failures, [""; 0], "{drift}");
    }

    let warned = run(400, 100.0, "{ on-fail: warn }");
    assert!(warned.failures.is_empty() && warned.passed.is_empty() && warned.drift[0].is_drifted);
    assert!(warned.warnings[0].starts_with("column `price` drifted"), "{warned:?}");

    for (rows, drift, words) in [
        (100, "true", "400 → 100 rows (× 0.25), but `row-ratio` is at least 0.5"),
        (0, "true", "400 → 0 rows"),
        (900, "{ row-ratio: [1, 2] }", "is at most 2"),
        (400, "{ columns: [prize] }", "`prize`, which neither the input nor d@1 has"),
    ] {
        let report = run(rows, 1.0, drift);
        assert!(report.failures.concat().contains(words), "{words}: {report:?}");
    }
}

#[test]
fn small_shift_in_many_rows_is_reported_but_tolerated() {
    let labels =
        |every: u64| [("a.csv", csv("label", 20_000, |n| u8::from(n % every == 0).to_string()))];
    let report = check_drift(&labels(5), &labels(4), "{ drift: true }");
    assert_eq!(report.failures, [""; 0]);
    assert!(report.drift[0].comparison.columns[0].changes.concat().contains("`1` 20% → 25%"));
}

#[test]
fn comparison_that_cannot_find_anything_says_so() {
    let report = check_drift(&prices(4, 1.0), &prices(4, 100.0), "{ drift: true }");
    assert!(report.warnings.concat().contains("can find no shift"), "{report:?}");

    for (content, words) in [("x,y\n1\n", "a.csv: line 2"), ("x\n", "it has no rows")] {
        let run = |checks| check_drift(&[("a.csv", content.into())], &prices(9, 1.0), checks);
        let of_champion = run("{ drift: true }");
        assert!(of_champion.failures.is_empty() && of_champion.warnings.concat().contains(words));

        let report = run("{ drift: 'dataset://d@1' }");
        let failure = report.failures.concat();
        assert!(
            failure.starts_with("cannot compare with d@1") && failure.contains(words),
            "{failure}"
        );
    }
}

#[test]
fn missing_column_drifts_but_a_rare_json_key_or_an_unlabelled_test_set_does_not() {
    let table =
        |header: &str, rows| csv(header, rows, |_| header.replace(char::is_alphabetic, "1"));
    let failures = |old: &[(&str, String)], new: &[(&str, String)]| {
        check_drift(old, new, "{ drift: true }").failures.concat()
    };

    let old = [("a.csv", table("x,y", 200))];
    assert!(
        failures(&old, &[("a.csv", table("X,z", 200))])
            .contains("`y` drifted from d@1: the column is missing")
    );
    assert!(
        failures(&old, &[old[0].clone(), ("b.csv", table("x", 200))])
            .contains("missing from files with 200 rows")
    );

    let split = |rows| [("train.csv", table("x,y", rows)), ("test.csv", table("x", 200))];
    assert_eq!(failures(&split(200), &split(2000)), "");

    let rows = "{\"x\":1}\n".repeat(200);
    assert_eq!(
        failures(
            &[("a.jsonl", format!("{rows}{{\"x\":1,\"y\":1}}\n"))],
            &[("a.jsonl", rows.clone())]
        ),
        ""
    );
    assert!(failures(&old, &[("a.jsonl", rows)]).contains("the column is missing"));
}

#[test]
fn report_of_a_very_wide_table_is_bounded_and_names_its_limit() {
    let header: Vec<_> = (0..1100).map(|column| format!("c{column}")).collect();
    let files = [("a.csv", csv(&header.join(","), 4, |_| ["inf"; 1100].join(",")))];
    let report = check_drift(&files, &files, "{ drift: true }");
    assert!(report.warnings.concat().contains("only the first 1000 columns"), "{report:?}");

    let comparison = &report.drift[0].comparison;
    assert_eq!((comparison.compared_columns, comparison.columns.len()), (1000, 50));
    assert_eq!(comparison.columns[0].role, ColumnRole::Numbers);
    let json = serde_json::to_string(&report.drift).expect("serializes");
    assert_eq!(serde_json::from_str::<Vec<_>>(&json).ok(), Some(report.drift));
}

#[test]
fn identifier_is_compared_if_it_is_named_and_drifts_if_it_collapses() {
    let stores = |first: u64, count: u64| {
        [(
            "a.csv",
            csv("store_id,user_id", 400, |n| format!("{},{}", first + n % count, n + first)),
        )]
    };
    let run = |first, count, drift: &str| {
        check_drift(&stores(1, 5), &stores(first, count), &format!("{{ drift: {drift} }}"))
    };

    assert_eq!(run(900, 5, "true").failures, [""; 0]);
    assert!(
        run(900, 5, "{ columns: [store_id] }").failures[0].contains("100% of the values are new")
    );
    assert!(run(0, 1, "true").failures[0].ends_with("most frequent value 20% → 100% (now `0`)"));
    let counter = run(900, 5, "{ columns: [user_id] }");
    assert!(counter.warnings[0].starts_with("`drift` names `user_id`, but cannot"), "{counter:?}");
}

#[test]
fn rare_class_that_vanishes_is_a_warning_which_notes_on_many_files_do_not_displace() {
    let old = [("a.csv", csv("label", 2000, |n| u8::from(n % 20 == 0).to_string()))];
    let names: Vec<_> = (1..=10).map(|shard| format!("{shard}.csv")).collect();
    let shards = names.iter().zip(1..).map(|(name, empty_rows)| {
        (name.as_str(), csv("label,other", 200, |_| "0,0".into()) + &",\n".repeat(empty_rows))
    });

    // As in a stored run of file version 1 or 2. Otherwise the class fails the check.
    let mut checks = parse_checks("{ drift: true }");
    checks[0].drift.as_mut().expect("a drift check").rejects_rare_classes = false;
    let (old, new) = (write_files(&old), write_files(&shards.collect::<Vec<_>>()));
    let reference = DriftReference { label: "d@1".into(), path: old.path().to_owned() };

    let report = run_checks(new.path(), &checks, &BTreeMap::from([(0, reference)]));
    assert!(report.failures.is_empty() && report.warnings.len() == 10, "{report:?}");
    assert!(report.warnings[0].starts_with("only one value is left in `label`"), "{report:?}");
}

#[test]
fn both_sides_agree_on_which_json_files_are_tables() {
    let files = [("a.json", r#"{"price": {"0": 1, "1": 2}}"#.to_owned())];
    let report = check_drift(&files, &files, "{ drift: true }, { columns: [price] }");
    assert!(report.failures.is_empty(), "{report:?}");
    assert_eq!(report.drift[0].comparison.rows, [2, 2]);
}

#[test]
fn sparse_column_that_loses_every_value_drifts() {
    let refunds = |every: u64| {
        [("a.csv", csv("n,refund", 3000, |n| if n % every == 1 { "1,5" } else { "1," }.into()))]
    };
    let report = check_drift(&refunds(20), &refunds(1), "{ drift: true }");
    assert!(report.failures[0].ends_with("nulls 95% → 100%"), "{report:?}");
    assert_eq!(check_drift(&refunds(2000), &refunds(1), "{ drift: true }").failures, [""; 0]);
}

#[test]
fn messages_name_booleans_and_admit_that_a_median_is_approximate() {
    let old = csv("paid,x", 2000, |n| format!("{},{n}.5", n % 2 == 0));
    let new = csv("paid,x", 2000, |n| format!("{},{n}00.5", n % 2));
    let failures =
        check_drift(&[("a.csv", old)], &[("a.csv", new)], "{ drift: true }").failures.concat();
    assert!(
        failures.contains("booleans 100% → 0%") && failures.contains("median about "),
        "{failures}"
    );
}

#[test]
fn swapped_class_names_drift_and_appended_ones_do_not() {
    let saved = |names: &str| {
        let dir = write_files(&[(
            "dataset_info.json",
            format!(r#"{{"features":{{"y":{{"names":[{names}]}}}}}}"#),
        )]);
        let fixtures = crate::fixture("../../../tables/tests/files/same/saved");
        let tables = std::fs::read_dir(fixtures)
            .expect("the fixtures")
            .map(|entry| entry.expect("an entry").path());
        for table in tables.filter(|path| path.extension().is_some_and(|ending| ending == "arrow"))
        {
            std::fs::copy(&table, dir.path().join(table.file_name().expect("a name")))
                .expect("a copy");
        }
        dir
    };
    let old = saved(r#""neg","pos""#);
    let failures = |names| {
        let reference = DriftReference { label: "d@1".into(), path: old.path().to_owned() };
        run_checks(
            saved(names).path(),
            &parse_checks("{ drift: true }"),
            &BTreeMap::from([(0, reference)]),
        )
        .failures
        .concat()
    };

    assert!(failures(r#""pos","neg""#).contains("are `pos`, `neg`, but were `neg`, `pos` in d@1"));
    assert_eq!(failures(r#""neg","pos","mixed""#), "");
}

#[test]
fn rare_class_that_changes_severalfold_fails_or_in_older_files_warns() {
    // Class 0 has one row in `every`, and `others` classes share the rest.
    let run = |rows: u64, every: [u64; 2], others: u64, rejects: bool| {
        let [old, new] = every.map(|every| {
            let class = |n: u64| if n.is_multiple_of(every) { 0 } else { 1 + n / 7 % others };
            write_files(&[("a.csv", csv("fraud", rows, |n| class(n).to_string()))])
        });
        let mut checks = parse_checks("{ drift: true }");
        checks[0].drift.as_mut().expect("it has one").rejects_rare_classes = rejects;
        let reference = DriftReference { label: "d@1".into(), path: old.path().to_owned() };
        let report = run_checks(new.path(), &checks, &BTreeMap::from([(0, reference)]));
        [report.failures, report.warnings].map(|lines| lines.concat().contains("`0` 1% → "))
    };

    assert_eq!(run(2000, [100, 12], 1, true), [true, false]);
    assert_eq!(run(20_000, [100, 2000], 1, true), [true, false]);
    assert_eq!(run(2000, [100, 12], 1, false), [false, true]);
    assert_eq!(run(2000, [100, 12], 3, true), [false, true]);
    assert_eq!(run(20_000, [100, 50], 1, true), [false, false]);
    assert_eq!(run(200, [100, 25], 1, true), [false, false]);
}

#[test]
fn rare_class_that_changes_only_in_an_added_file_warns() {
    let table = |rows, every: u64| {
        let class = |n: u64| if n.is_multiple_of(every) { 0 } else { 1 + n / 7 % 3 };
        csv("fraud", rows, |n| class(n).to_string())
    };
    let files = [("a.csv", table(20_000, 100)), ("b.csv", table(2000, 12))];
    let warnings = check_drift(&files[..1], &files, "{ drift: true }").warnings.concat();
    assert!(warnings.contains("severalfold in `b.csv`"), "{warnings}");
}
