//! Tests gates on a metric that the evaluation computes itself, and writes as a group table.

use runyard_evaluation::gate::{
    Against, BaselineEvaluation, CheckSpec, DecisionRecord, Diff, ExampleDifferences, GateInput,
    GateSpec, ReleasedResults, Siblings, Side, SinceRelease, Stat, Verdict, decide,
    decide_with_release, promoted_metrics,
};
use runyard_evaluation::results::{
    Results, ResultsOptions, ResultsPart, Table, parse, parse_parts,
};

use crate::gate::{gate, judge, latency, numbers, reason, side, twin};

/// The two files of an evaluation.
#[derive(Clone)]
struct Files {
    rows: String,
    table: String,
}

/// Scores around `level`, with noise that differs from level to level.
fn scores(n: usize, level: f64) -> Vec<f64> {
    let score = |i: f64| level + 0.2 * (i * i).sin() + 0.02 * (i * i * level).sin();
    (0..n).map(|i| score(i as f64)).collect()
}

/// Writes the mean of `scores` as `mAP`, in up to 20 groups.
fn grouped(scores: &[f64], group_of: impl Fn(usize) -> usize) -> Files {
    let without = |group: usize| {
        let kept = (0..scores.len()).filter(|i| group_of(*i) != group).map(|i| scores[i]);
        kept.clone().sum::<f64>() / kept.count() as f64
    };
    let rows: String = (0..scores.len()).map(|i| format!("e{i:04},{}\n", group_of(i))).collect();
    let table: String = (0..20).map(|group| format!("{group},{}\n", without(group))).collect();
    Files {
        rows: format!("id,jackknife_group\n{rows}"),
        table: format!("without_group,mAP\nnone,{}\n{table}", without(usize::MAX)),
    }
}

fn files(level: f64) -> Files {
    grouped(&scores(400, level), |i| i % 20)
}

/// Puts a column in front of the others.
fn with_column(csv: &str, name: &str, value: impl Fn(usize) -> usize) -> String {
    let cells = std::iter::once(name.to_owned()).chain((0..).map(|row| value(row).to_string()));
    csv.lines().zip(cells).map(|(line, cell)| format!("{cell},{line}\n")).collect()
}

impl Files {
    fn side(&self) -> Side {
        matrix_side("", std::slice::from_ref(self))
    }

    fn with_rows(&self, edit: impl Fn(&str) -> String) -> Self {
        Self { rows: edit(&self.rows), ..self.clone() }
    }

    fn with_table(&self, edit: impl Fn(&str) -> String) -> Self {
        Self { table: edit(&self.table), ..self.clone() }
    }
}

/// Reads the files of a matrix with one axis, or of a single task if `axis` is empty.
fn matrix_side(axis: &str, tasks: &[Files]) -> Side {
    let tasks_files = Vec::from_iter(tasks.iter().enumerate().map(|(index, task)| {
        let axes = Vec::from_iter((!axis.is_empty()).then(|| (axis.to_owned(), index.to_string())));
        ([("groups.csv", task.table.as_bytes()), ("rows.csv", task.rows.as_bytes())], axes)
    }));
    let parts = Vec::from_iter(tasks_files.iter().map(|(files, axes)| ResultsPart { files, axes }));
    Side {
        label: "model".into(),
        model: blake3::hash(tasks[0].table.as_bytes()).to_string(),
        evaluation_key: "eval".into(),
        results: Ok(parse_parts(&parts, &ResultsOptions::default()).expect("results")),
    }
}

fn table(side: &Side) -> &Table {
    let Ok(Results::Rows(table)) = &side.results else { panic!("no rows") };
    table
}

fn check() -> CheckSpec {
    CheckSpec { name: "q".into(), metric: "mAP".into(), margin: Some(0.01), ..CheckSpec::default() }
}

fn compare(candidate: &Side, champion: &Side) -> DecisionRecord {
    judge(&gate([check()]), candidate, &Against::Model(twin(champion)))
}

fn bound(candidate: &Side) -> DecisionRecord {
    judge(&gate([CheckSpec { min: Some(0.3), ..check() }]), candidate, &Against::Nothing)
}

fn compare_with(
    [candidate, champion]: [&Files; 2],
    siblings: &Siblings,
    released: Option<&ReleasedResults>,
) -> DecisionRecord {
    let (spec, anchor) = (&gate([check()]), &Against::Nothing);
    let (candidate, champion) = (&candidate.side(), &Against::Model(champion.side()));
    let input = GateInput { spec, candidate, champion, anchor, seed: 7, set_uses: 0 };
    decide_with_release(&input, siblings, released).expect("a valid spec")
}

#[track_caller]
fn assert_untestable(record: &DecisionRecord, text: &str) {
    assert_eq!(record.verdict, Verdict::CannotTest, "{text}");
    assert!(reason(record).contains(text), "{}", reason(record));
}

#[test]
fn gate_shows_the_tools_figure_and_decides_margins_and_bounds() {
    let champion = files(0.4).side();
    let records = [0.48, 0.39, 0.35].map(|level| compare(&files(level).side(), &champion));
    let verdicts = records.each_ref().map(|record| record.verdict);
    assert_eq!(verdicts, [Verdict::Pass, Verdict::Inconclusive, Verdict::Fail]);

    let (record, figure) = (&records[0], scores(400, 0.48).iter().sum::<f64>() / 400.0);
    let condition = &record.checks[0].conditions[0];
    assert_eq!((condition.candidate, condition.n, condition.clusters), (Some(figure), 400, None));
    assert_eq!(condition.method.as_deref(), Some("group-jackknife/1"));
    assert_eq!((record.gated_metrics()[0].value, record.notes.len()), (figure, 0));

    let verdicts = [0.4, 0.2].map(|level| bound(&files(level).side()).verdict);
    assert_eq!(verdicts, [Verdict::Pass, Verdict::Fail]);
}

#[test]
fn relative_margin_is_a_share_of_the_champions_figure() {
    let spec = gate([CheckSpec { margin: Some(0.1), is_relative: true, ..check() }]);
    let champion = Against::Model(files(0.4).side());
    let verdicts = [0.37, 0.35].map(|it| judge(&spec, &files(it).side(), &champion).verdict);
    assert_eq!(verdicts, [Verdict::Pass, Verdict::Fail]);
}

#[test]
fn jackknife_of_a_mean_in_unequal_groups_equals_the_clustered_interval() {
    let scores = scores(400, 0.4);
    let cluster = |csv: &str| with_column(csv, "cluster_id", usize::isqrt);
    let own = grouped(&scores, usize::isqrt).with_rows(cluster).side();
    let mean = side("mean", &cluster(&numbers(400, |i| scores[i]).replace("ms", "mAP")));

    let [own, mean] = [own, mean].map(|it| bound(&it).checks[0].conditions[0].clone());
    for (a, b) in [(own.low, mean.low), (own.high, mean.high)] {
        assert!((a.expect("an end") - b.expect("an end")).abs() < 1e-9, "{a:?} and {b:?}");
    }
}

#[test]
fn digest_covers_the_values_and_not_their_spelling_and_narrowing_keeps_the_decision() {
    let plain = files(0.4);
    let digest = |files: &Files| table(&files.side()).digest();
    let as_pandas = plain.with_table(|it| {
        with_column(&it.replace("none", "").replace("\n3,", "\n3.0,"), "", |row| row)
    });
    assert_eq!(digest(&as_pandas), digest(&plain));
    assert_eq!(digest(&plain.with_table(|it| with_column(it, "id", |row| row))), digest(&plain));
    assert_ne!(digest(&plain.with_table(|it| it.replace("\n3,0.", "\n3,1."))), digest(&plain));

    let sides = [files(0.48).side(), plain.side()];
    let narrow = sides.clone().map(|side| side.narrowed_to(&gate([check()])));
    assert_eq!(compare(&narrow[0], &narrow[1]), compare(&sides[0], &sides[1]));
}

#[test]
fn rows_with_these_column_names_are_no_group_table() {
    for name in ["without_group", "jackknife_group"] {
        assert!(table(&side("a", &format!("id,{name}\na,1\nb,2\n"))).metric(name).is_some());
    }
}

#[test]
fn faulty_groups_are_untestable_with_a_remedy() {
    let good = files(0.4);
    let cases = [
        (good.with_table(|it| it.replace("none", "all")), "whose `without_group` is `none`"),
        (good.with_table(|it| it.replace("\n3,", "\n33,")), "without some groups (“3”)"),
        (good.with_table(|it| format!("{it}20,0.1\n")), "groups that have no examples"),
        (good.with_table(|it| format!("{it}20,nan\n")), "row 22 is not a finite number"),
        (good.with_rows(|it| it.replace("jackknife_", "")), "no `jackknife_group` column"),
        (good.with_rows(|it| it.replace("e0003,3", "e0003,")), "(e0003); give every example one"),
        (good.with_rows(|it| with_column(it, "cluster_id", |i| i / 2)), "hash of `cluster_id`"),
        (good.with_rows(|it| with_column(it, "error", |i| i / 399)), "as empty answers"),
        (grouped(&scores(400, 0.4), |i| i % 9), "needs 10 groups, and the examples form 9"),
    ];
    for (faulty, text) in cases {
        assert_untestable(&bound(&faulty.side()), text);
    }
    let regrouped = grouped(&scores(400, 0.4), |i| i / 20).side();
    assert_untestable(&compare(&regrouped, &good.side()), "`jackknife_group` differs");
    let only_rows = side("a", &with_column(&good.rows, "mAP", |i| i)).narrowed_to(&gate([check()]));
    assert_untestable(&bound(&only_rows), "no file has `without_group`");
    let alone = parse(&[("groups.csv", good.table.as_bytes())], &ResultsOptions::default());
    assert!(alone.is_err_and(|error| error.to_string().contains("needs a second file")));

    let with_empty_groups = grouped(&scores(400, 0.4), |i| i % 15);
    assert_eq!(bound(&with_empty_groups.side()).verdict, Verdict::Pass);
}

#[test]
fn slices_and_quantiles_are_refused() {
    let champion = Against::Model(files(0.4).side());
    let by = CheckSpec { by: Some("jackknife_group".into()), ..check() };
    let quantile = CheckSpec { stat: Stat::Quantile(0.5), ..check() };
    for (check, text) in [(by, "remove `by`"), (quantile, "remove `stat`")] {
        assert_untestable(&judge(&gate([check]), &files(0.48).side(), &champion), text);
    }
}

#[test]
fn no_spread_is_inconclusive_unless_both_sides_are_identical() {
    let [high, low] = [0.5, 0.25].map(|value| grouped(&[value; 400], usize::isqrt).side());
    for record in [compare(&high, &low), compare(&low, &high), bound(&high)] {
        assert_eq!(record.verdict, Verdict::Inconclusive);
        assert!(record.notes[0].contains("is the same without each group"));
        assert!(record.render_text().contains("its values show no spread"));
    }

    let varied = files(0.4).side();
    let shifted = Vec::from_iter(scores(400, 0.4).iter().map(|score| score + 0.1));
    let shifted = grouped(&shifted, |i| i % 20).side();
    assert_eq!(compare(&shifted, &varied).verdict, Verdict::Inconclusive);
    assert_eq!([high, varied].map(|side| compare(&side, &side).verdict), [Verdict::Pass; 2]);
}

#[test]
fn shards_are_refused_and_a_suites_table_covers_its_own_examples() {
    let second = files(0.5).with_rows(|it| it.replace("e0", "f0"));
    let shards = matrix_side("shard", &[files(0.4), second.clone()]);
    assert_untestable(&bound(&shards), "values of shards cannot be combined");

    let suites = [files(0.4), second.with_table(|it| it.replace("mAP", "bleu"))];
    assert_eq!(bound(&matrix_side("suite", &suites)).checks, bound(&files(0.4).side()).checks);
}

#[test]
fn seeds_widen_the_interval_and_need_the_same_groups() {
    let (first, champion) = (files(0.42), files(0.4));
    let with_siblings = |others: &[Files]| {
        let candidate = others.iter().map(Files::side).collect();
        compare_with([&first, &champion], &Siblings { candidate, ..Siblings::default() }, None)
    };
    assert_eq!(with_siblings(&[files(0.421), files(0.419)]).verdict, Verdict::Pass);
    assert_untestable(&with_siblings(&[grouped(&scores(400, 0.43), |i| i / 20)]), "differs");

    let seeds = [0.42, 0.36, 0.48].map(files);
    let by_axis = compare(&matrix_side("seed", &seeds), &champion.side());
    let by_siblings = with_siblings(&seeds[1..]);
    assert_eq!([by_axis.verdict, by_siblings.verdict], [Verdict::Inconclusive; 2]);
    assert_eq!(by_axis.checks[0].conditions[0].low, by_siblings.checks[0].conditions[0].low);
}

#[test]
fn champion_check_needs_unchanged_examples() {
    let released_with = |examples, changed_producers| {
        let released = ReleasedResults {
            side: grouped(&scores(examples, 0.6), |i| i % 20).side(),
            siblings: Vec::new(),
            has_same_data: true,
            since: SinceRelease { changed_producers, ..SinceRelease::default() },
        };
        compare_with([&files(0.48), &files(0.4)], &Siblings::default(), Some(&released))
    };
    assert!(released_with(400, Vec::new()).approval_reason().is_some());

    for examples in [399, 401] {
        let record = released_with(examples, Vec::new());
        assert_eq!((record.verdict, record.approval_reason()), (Verdict::Pass, None));
        assert!(
            record.champion_remarks()[0].text.contains("examples or their labels have changed")
        );
        assert!(
            record.summary().contains("its release: the examples changed"),
            "{}",
            record.summary()
        );
        assert!(released_with(examples, vec!["prepare.py".into()]).approval_reason().is_some());
    }
}

#[test]
fn another_figure_for_the_same_model_shows_a_changed_test() {
    let earlier = files(0.4).side();
    let rescored = |level, model: &str| {
        let current = Side { model: model.to_owned(), ..files(level).side() };
        ExampleDifferences::between(&earlier, &current, &gate([check()])).expect("rows").rescored
    };
    let same = &earlier.model;
    assert_eq!([rescored(0.55, same), rescored(0.4, same), rescored(0.55, "other")], [400, 0, 0]);
}

#[test]
fn anchors_last_results_count_only_on_the_same_examples() {
    let spec = &GateSpec {
        anchor_margin: Some(0.03),
        anchor_evaluation: BaselineEvaluation::Earlier,
        ..gate([check()])
    };
    let (candidate, champion) = (&files(0.41).side(), &Against::Model(files(0.4).side()));
    let [same, other] = [400, 399].map(|examples| {
        let anchor = &Against::Model(grouped(&scores(examples, 0.5), |i| i % 20).side());
        decide(&GateInput { spec, candidate, champion, anchor, seed: 7, set_uses: 0 })
            .expect("a valid spec")
    });
    assert_eq!((same.verdict, other.verdict), (Verdict::Fail, Verdict::Pass));
    assert!(other.approval_reason().is_some());
}

#[test]
fn column_of_the_same_name_ranks_the_examples_and_is_never_judged() {
    let candidate = files(0.35).with_rows(|it| with_column(it, "mAP", |i| i)).side();
    let champion = files(0.4).with_rows(|it| with_column(it, "mAP", |_| 3));
    let record = compare(&candidate, &champion.side());
    assert_eq!(record.verdict, Verdict::Fail);
    assert!(record.render_text().contains("per example, not the figure"));
    assert_eq!(record.changes.expect("changes").scores[0].counts.worse, 3);

    let spec = GateSpec { champion_evaluation: BaselineEvaluation::AsReleased, ..gate([check()]) };
    let record = judge(&spec, &candidate, &Against::Model(side("old", &champion.rows)));
    assert_untestable(&record, "only one of the two results has the metric in a group table");
    assert!(record.remedy.expect("a remedy").contains("under `test:`"));

    let (plain, check) = (files(0.4).side(), check());
    let ranked = Diff::new(table(&candidate), table(&candidate), &check).expect("a score");
    assert_eq!(ranked.columns(), ["mAP"]);
    let diff = Diff::new(table(&plain), table(&plain), &check);
    assert!(diff.is_err_and(|error| error.to_string().contains("a column of that name")));
}

#[test]
fn description_agrees_with_the_gate_and_live_quality_skips_the_metric() {
    let (candidate, champion) = (files(0.48).side(), files(0.4).side());
    let condition = compare(&candidate, &champion).checks[0].conditions[0].clone();
    let description = table(&candidate).describe(Some(table(&champion)));
    let metric = &description.set_metrics["mAP"];
    assert_eq!((Some(metric.value), metric.groups), (condition.candidate, Some(20)));
    assert_eq!((metric.detectable, description.metrics.len()), (condition.detectable, 0));

    let regrouped = grouped(&scores(400, 0.4), |i| i / 20).side();
    let text = table(&candidate).describe(Some(table(&regrouped))).render_text();
    assert!(text.contains("`jackknife_group` differs"), "{text}");

    let live = promoted_metrics(&gate([check()]), &candidate.results.expect("rows"), None, 0.05);
    assert!(live[0].limit.is_err() && live[0].unavailable_reason.is_some());
    assert_eq!(live[0].at_promotion.map(|it| it.value), condition.candidate);
}

#[test]
fn flat_file_and_repeated_number_point_to_the_group_table() {
    let flat = side("a", r#"{"mAP": 0.4}"#);
    assert_untestable(&compare(&flat, &flat), "#your-own-metric");

    let spec = gate([CheckSpec { max: Some(9.0), ..latency() }]);
    let notes = |value| judge(&spec, &side("a", &numbers(50, |_| value)), &Against::Nothing).notes;
    assert!(notes(3.2)[0].contains("#your-own-metric") && notes(0.0).is_empty());
}

fn few_examples_note(record: &DecisionRecord) -> Option<&str> {
    let note = record.findings.iter().find(|remark| remark.title == "few examples")?;
    assert!(record.render_text().contains(&note.text));
    Some(&note.text)
}

#[test]
fn verdict_says_that_a_few_groups_decide() {
    let with_rare_class = |level: f64| {
        let mut scores = scores(400, level);
        for (example, score) in [(0, 30.0), (1, -30.0), (2, 20.0), (3, -20.0)] {
            scores[example] += score;
        }
        grouped(&scores, |i| i % 20).side()
    };
    for record in
        [compare(&with_rare_class(0.6), &with_rare_class(0.5)), bound(&with_rare_class(0.9))]
    {
        let note = few_examples_note(&record).expect("a note");
        assert!(note.contains("from 4 of 20") && note.contains("at least 25"), "{note}");
    }
    assert_eq!(few_examples_note(&compare(&files(0.6).side(), &files(0.5).side())), None);
}

#[test]
fn verdict_says_that_a_rare_class_decides_a_macro_average() {
    for (metric, rare, classes, total, is_noted) in [
        ("f1_macro", 5, 4, 1_000, true),
        ("balanced_accuracy", 12, 4, 1_000, true),
        ("f1_macro", 25, 4, 1_000, false),
        ("f1_micro", 5, 4, 1_000, false),
        // All classes are small.
        ("f1_macro", 10, 50, 500, false),
        ("f1_macro", 10, 1, 30, false),
    ] {
        let row = |i: usize| {
            let class = if i < rare { classes } else { i % classes };
            format!("e{i},c{class},c{}\n", if i % 7 == 3 { 0 } else { class })
        };
        let rows = format!("id,y_true,y_pred\n{}", (0..total).map(row).collect::<String>());
        let results = parse(&[("rows.csv", rows.as_bytes())], &ResultsOptions::default());
        let candidate = Side { results: Ok(results.expect("rows")), ..files(0.5).side() };
        let check = CheckSpec { metric: metric.into(), min: Some(0.3), ..check() };

        let record = judge(&gate([check]), &candidate, &Against::Nothing);
        let expected = format!("which have {rare} of {total}.");
        let note = few_examples_note(&record).map(|note| note.contains(&expected));
        assert_eq!(note, is_noted.then_some(true), "{metric}, {rare}");
    }
}
