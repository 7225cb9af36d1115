//! Tests how answers become results.

use super::{Project, assert_refused};

fn labelled(labels: &[&str], keys: &str) -> Project {
    let rows = labels
        .iter()
        .enumerate()
        .map(|(index, label)| format!("{index},{label},s{}\n", index % 12));
    let table = format!("x,y,speaker\n{}", rows.collect::<String>());
    Project::new(&[("t.csv", &table)], &format!("from: t.csv, id: x, label: y, {keys}"))
}

#[test]
fn unusable_answer_is_an_error_row_and_only_errors_are_a_failure() {
    let project = labelled(&["1"; 5], "metric: accuracy");
    let outcome =
        project.predict("[[[1]], None, {}, float('nan')][example['x']]").expect("succeeds");
    assert_eq!(outcome.column("y_pred"), ["1", "", "", "", ""]);
    assert_eq!(outcome.files["rows.csv"].matches("Error: ").count(), 4);
    assert_refused(project.predict("example['y']"), "failed on the first 5 examples");
}

#[test]
fn one_probability_belongs_to_the_class_that_the_metric_names() {
    for (labels, metric, answer, columns) in [
        (&["0", "1"][..], "roc_auc", "0.25", &[("y_score", "0.25")][..]),
        (&["No", "Yes"], "roc_auc:Yes", "0.25", &[("proba_Yes", "0.25"), ("proba_No", "0.75")]),
        (&["0", "1"], "roc_auc:0", "0.25", &[("proba_0", "0.25"), ("proba_1", "0.75")]),
        (&["a", "b", "c"], "average_precision:b", "0.25", &[("proba_b", "0.25")]),
        (&["a", "b"], "log_loss", "{'a': 0.25, 'b': 0.75}", &[("proba_a", "0.25")]),
    ] {
        let outcome =
            labelled(labels, &format!("metric: '{metric}'")).predict(answer).expect(metric);
        for (name, value) in columns {
            assert_eq!(outcome.column(name)[0], *value, "{metric}");
        }
    }
    assert_refused(labelled(&["a", "b"], "metric: log_loss").predict("0.25"), "return a dict");
}

#[test]
fn score_gets_the_label_and_its_number_has_the_metrics_name() {
    let project = labelled(&["2", "3"], "metric: Dice@1");
    let with_score = |body: &str| {
        project
            .run(&format!("def predict(e): return 10\ndef score(example, answer): return {body}"))
    };
    assert_eq!(
        with_score("example['y'] / answer").expect("succeeds").column("Dice@1"),
        ["0.2", "0.3"]
    );

    assert_refused(
        with_score("1 / 0"),
        "score() failed on the example at line 2: ZeroDivisionError",
    );
    assert_refused(with_score("float('nan')"), "must return a finite number");
    assert_refused(with_score("{'id': 1}"), "a column of Runyard's");
    for function in ["score", "score_all"] {
        let script =
            format!("def predict(e): return 1\ndef {function}(e, a): return {{'Dice': 1}}");
        labelled(&["2"; 40], "metric: dice").run(&script).expect("case does not count");
        assert_refused(labelled(&["2"], "metric: iou").run(&script), "no such key; it has");
    }
    assert_refused(project.predict("1"), "needs score(example, answer) or score_all");
}

#[test]
fn own_metric_records_the_same_labels_as_a_known_one() {
    let script = "def predict(e): return 'a'\ndef score(e, a): return 1";
    let column =
        |keys, name| labelled(&["a", "b"], keys).run(script).expect("succeeds").column(name);
    assert_eq!(column("metric: hit", "target_hash"), column("metric: accuracy", "y_true"));
}

#[test]
fn whole_set_is_scored_again_without_each_group() {
    let script = "def predict(example): return example['x']\n\
                  def score_all(examples, answers): return sum(a + e['y'] for e, a in zip(examples, answers))";
    for (keys, group_count) in [("metric: total", 20), ("metric: total, cluster: speaker", 12)] {
        let outcome = labelled(&["1"; 200], keys).run(script).expect("succeeds");
        let (left_out, totals) = (
            outcome.column_of("groups.csv", "without_group"),
            outcome.column_of("groups.csv", "total"),
        );
        assert_eq!((left_out.len(), &*left_out[0]), (group_count + 1, "none"));

        let groups = outcome.column("jackknife_group");
        for (without, total) in left_out.iter().zip(totals) {
            let kept = groups.iter().enumerate().filter(|(_, group)| *group != without);
            assert_eq!(kept.map(|(x, _)| x + 1).sum::<usize>().to_string(), total);
        }
    }

    let failing = script.replace("example['x']\n", "1 / example['x']\n");
    assert_refused(
        labelled(&["1"; 20], "metric: total").run(&failing),
        "score_all() needs every answer",
    );
}

#[test]
fn dates_are_clusters() {
    let script = "from datetime import date\ndef predict(example): return 1\n\
                  def score(example, answer): return {'hit': 1, 'cluster_id': date(2026, 3, 1 + example['x'] % 12)}\n\
                  def score_all(examples, answers): return len(answers)";
    let outcome = labelled(&["1"; 24], "metric: total").run(script).expect("succeeds");
    assert_eq!(outcome.column("cluster_id")[13], "2026-03-02");
    assert_eq!(outcome.column_of("groups.csv", "without_group").len(), 1 + 12);
}

#[test]
fn script_of_release_0_5_0_works_under_the_runner() {
    let script = "from __future__ import annotations\nimport sys\n\
                  def predict(example: dict[str, Any]): return helper()\ndef helper(): return 1\n\
                  if __name__ == '__main__': sys.exit('its own main() must not run')";
    assert_eq!(
        labelled(&["1"], "metric: accuracy").run(script).expect("succeeds").column("y_pred"),
        ["1"]
    );
}

#[test]
fn scorers_digest_covers_the_files_and_modules_that_the_script_uses() {
    let script = "import helper\nlimit = open('limit.txt').read()\ndef predict(e): return 1\ndef score(e, a): return 1";
    let digest = |changed: &str| {
        let mut project = labelled(&["2", "3"], "metric: dice");
        for name in ["helper.py", "limit.txt", "unused.txt"] {
            project.write(name, if name == changed { b"2" } else { b"1" });
        }
        project.run(script).expect("succeeds").files["columns.sha256"].clone()
    };
    assert_eq!(
        ["helper.py", "limit.txt", "unused.txt"].map(|name| digest(name) == digest("")),
        [false, false, true]
    );
}

#[test]
fn large_test_is_not_held_in_memory_and_its_largest_column_is_not_shown() {
    let script = "
import gc, runyard_rows
runyard_rows.SHOWN_BYTES_MAX = 3000
def predict(example):
    if example['x'] == 999 and sum(type(it) is runyard_rows.Example for it in gc.get_objects()) > 500:
        raise SystemExit('too many examples are in memory')
    return example['x']
";
    let outcome = labelled(&["1"; 1000], "metric: accuracy").run(script).expect("succeeds");
    assert_eq!(outcome.column("y_pred"), outcome.column("id"));
    assert_eq!(outcome.column("example.speaker").len(), 1000);
    assert!(!outcome.files["rows.csv"].contains("example.x"));
    assert!(outcome.log.contains("leave out `example.x`"), "{}", outcome.log);
}

#[test]
fn shards_share_the_limit_on_shown_columns() {
    let text = "w".repeat(200);
    let table = format!("x,text\n1,{text}\n");
    let mut project = Project::new(&[("t.csv", &table)], "from: t.csv, id: x");
    for (task_count, is_shown) in [(1, true), (1 << 20, false)] {
        project.task_count = task_count;
        let outcome = project.predict("1").expect("succeeds");
        assert_eq!(outcome.files["rows.csv"].contains(&text), is_shown);
    }
}

#[test]
fn labels_beyond_the_gates_limit_are_hashed_or_compressed() {
    let [first, second] = ["a", "b"].map(|letter| letter.repeat(1000));
    let outcome = |keys: &str| {
        let mut project = labelled(&[first.as_str(), second.as_str(), first.as_str()], keys);
        project.task_count = 1 << 17;
        project.run("def predict(e): return 'a'\ndef score(e, a): return {'hit': 1}").expect(keys)
    };
    let hashes = outcome("metric: hit").column("target_hash");
    assert!(hashes[0].len() < 20 && hashes[0] != hashes[1] && hashes[0] == hashes[2], "{hashes:?}");

    let files = outcome("metric: accuracy").files;
    assert!(files.contains_key("rows.csv.gz") && !files.contains_key("rows.csv"));
}
