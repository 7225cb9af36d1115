//! `drift` finds one bad file among many unchanged ones, and accepts ordinary additions.

use crate::drift::{check_drift, csv};
use crate::samples::Random;

type Files = Vec<(&'static str, String)>;

fn shard(rows: u64, batch: u64, factor: u64) -> String {
    csv("batch_id,price,label", rows, |n| format!("{batch},{}.5,{}", (n % 50 + 1) * factor, n % 2))
}

/// Returns the failures after `changes` were written over `old`.
fn failures_after(old: &Files, changes: Files) -> String {
    let new = [old.clone(), changes].concat();
    check_drift(old, &new, "{ drift: true }").failures.concat()
}

#[test]
fn bad_file_is_found_however_much_is_unchanged() {
    let old = vec![("01.csv", shard(3000, 1, 1)), ("02.csv", shard(200, 2, 1))];
    let without_price = csv("batch_id,label", 5, |_| "3,1".into());
    for (name, content, words) in [
        (
            "03.csv",
            shard(200, 3, 100),
            "column `price` in `03.csv` drifted from d@1: median 25.5 → 2500.5",
        ),
        ("02.csv", shard(200, 2, 100), "column `price` in `02.csv` drifted"),
        (
            "03.csv",
            without_price,
            "`price` drifted from d@1: the column is missing from files with 5 rows",
        ),
    ] {
        let failures = failures_after(&old, vec![(name, content)]);
        assert!(failures.contains(words), "{words}: {failures}");
    }
    assert_eq!(failures_after(&old, vec![("03.csv", shard(200, 3, 1))]), "");
}

#[test]
fn splits_and_partitions_are_compared_with_their_own_kind() {
    let unlabelled = |rows| csv("price", rows, |n| format!("{}.5", 900 + n % 50));
    let splits = vec![("train-0.csv", shard(4000, 1, 1)), ("test-0.csv", unlabelled(200))];
    assert_eq!(failures_after(&splits, vec![("test-1.csv", unlabelled(200))]), "");
    assert_eq!(failures_after(&splits, vec![("train-1.csv", shard(200, 2, 1))]), "");
    let failures = failures_after(&splits, vec![("train-1.csv", unlabelled(20))]);
    assert!(
        failures.contains("`label` in `train-1.csv` drifted from d@1: the column is missing"),
        "{failures}"
    );

    let shops = vec![("shop=a/0.csv", shard(4000, 1, 1)), ("shop=b/0.csv", shard(200, 1, 100))];
    assert_eq!(failures_after(&shops, vec![("shop=b/1.csv", shard(200, 2, 100))]), "");
    assert_eq!(failures_after(&shops, vec![("shop=c/0.csv", shard(200, 2, 1))]), "");
    let both = vec![("shop=a/1.csv", shard(200, 2, 1)), ("shop=b/1.csv", shard(200, 2, 100))];
    assert_eq!(failures_after(&shops, both), "");
}

#[test]
fn emptied_file_and_file_of_a_new_split_get_a_warning() {
    let old = vec![("01.csv", shard(3000, 1, 1)), ("02.csv", shard(200, 2, 1))];
    for (name, rows, words) in [
        ("02.csv", 0, "`02.csv` lost rows since d@1: 200 → 0 rows"),
        ("03-dev.csv", 50, "no file of the same split as `03-dev.csv`"),
    ] {
        let new = [old.clone(), vec![(name, shard(rows, 2, 1))]].concat();
        let report = check_drift(&old, &new, "{ drift: true }");
        assert!(report.warnings.concat().contains(words), "{words}: {report:?}");
    }
}

#[test]
fn appended_sample_of_the_same_distribution_raises_under_five_percent_false_alarms() {
    let mut random = Random::new(3);
    let mut table = |rows| {
        let cells: Vec<_> =
            (0..rows).map(|_| format!("{},c{}", random.normal(), random.below(10))).collect();
        format!("x,kind\n{}\n", cells.join("\n"))
    };
    let alarms = [3, 30, 300].repeat(20).into_iter().filter(|rows| {
        let old = vec![("0.csv", table(300))];
        let new = [old[0].clone(), ("1.csv", table(*rows))];
        !check_drift(&old, &new, "{ drift: { tolerance: 0.001 } }").failures.is_empty()
    });
    assert!(alarms.count() < 3);
}
