//! Tests that known non-linearizable histories are rejected with the right culprit, and that their
//! closest valid variants are accepted.

use crate::picture::{Case, cases};
use runyard_linearizability::CheckLimits;

#[track_caller]
fn judge(cases: &[Case]) {
    let mut wrong = Vec::new();
    for Case { title, bad, good } in cases {
        let report = bad.history.check(CheckLimits::default());
        let culprits: Vec<usize> = report.invalid.iter().map(|(_, clash)| clash.culprit).collect();
        let wanted = bad.culprit.unwrap_or_else(|| panic!("{title}: who is to blame?"));
        if culprits != [wanted] {
            wrong
                .push(format!("{title}: it is not operation {wanted} that fits nowhere\n{report}"));
        }
        let report = good.history.check(CheckLimits::default());
        if !report.is_valid() {
            wrong.push(format!("{title}: its relative is refused\n{report}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn of_aliases() {
    let cases = cases(include_str!("../histories/aliases.txt"));
    assert!(cases.len() >= 30, "{}", cases.len());
    judge(&cases);
}

#[test]
fn of_runs() {
    let cases = cases(include_str!("../histories/runs.txt"));
    assert!(cases.len() >= 25, "{}", cases.len());
    judge(&cases);
}
