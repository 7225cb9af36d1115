//! Tests for the output of `runyard sweep show`.

use super::*;

const LOOK: RenderOptions = RenderOptions { now_ms: 0, wide: false, width: None, color: false };

fn trial(number: u32, status: &str, value: Option<f64>, lr: &str) -> v1::Trial {
    v1::Trial {
        task: format!("d-1/search[{number}]"),
        number,
        status: status.into(),
        value,
        params: [("lr".to_owned(), lr.to_owned())].into(),
        started_ms: 1_000,
        ended_ms: 61_000,
        gpu_ms: 1_800_000,
        ..Default::default()
    }
}

fn sweep() -> v1::Sweep {
    let best = trial(2, "complete", Some(0.312_345_6), "0.001");
    let improvement = |task: &str, value, trials| v1::BestSoFar {
        task: task.into(),
        value,
        at_ms: 1_000 + 60_000 * u64::from(trials),
        trials,
    };
    let importance = |name: &str, share| v1::ParameterImportance { name: name.into(), share };
    v1::Sweep {
        name: "d-1/search".into(),
        state: "succeeded".into(),
        method: "tpe".into(),
        parameters: vec!["lr".into(), "momentum".into()],
        progress: Some(v1::SweepProgress {
            metric: "val/loss".into(),
            goal: "min".into(),
            planned: 4,
            finished: 4,
            complete: 2,
            stopped: 1,
            failed: 1,
            best_task: best.task.clone(),
            best_value: best.value,
            best_params: best.params.clone(),
            confirmations_planned: 2,
            confirmations_finished: 2,
            confirmed: Some(v1::ConfirmedScore {
                value: 0.35,
                low: Some(0.22),
                high: Some(0.48),
                runs: 2,
            }),
            gpu_ms_budget: Some(36_000_000),
            ..Default::default()
        }),
        trials: vec![
            best.clone(),
            trial(0, "complete", Some(0.5), "0.010"),
            v1::Trial { stopped_step: Some(3), ..trial(1, "stopped", Some(0.9), "1e-5") },
            v1::Trial { reason: "exit status 1".into(), ..trial(3, "failed", None, "1") },
        ],
        best: Some(v1::BestTrial {
            task: best.task,
            value: 0.35,
            params: best.params,
            ..Default::default()
        }),
        confirmations: vec![
            trial(4, "complete", Some(0.34), "0.001"),
            trial(5, "complete", Some(0.36), "0.001"),
        ],
        history: vec![
            improvement("d-1/search[0]", 0.5, 1),
            improvement("d-1/search[2]", 0.3123, 3),
        ],
        importance: vec![importance("lr", 0.75), importance("momentum", 0.25)],
        gpu_ms: 9_000_000,
        gpu_ms_saved: 5_400_000,
        ..Default::default()
    }
}

#[test]
fn sweep_shows_trials_confirmation_history_and_importance() {
    insta::assert_snapshot!(SweepView::new(sweep(), None).text(&LOOK).expect("text"));
}

#[test]
fn withheld_importance_gives_its_reason() {
    let importance_note = "not shown".to_owned();
    let view = SweepView::new(v1::Sweep { importance: vec![], importance_note, ..sweep() }, None);
    for text in [view.text(&LOOK), view.markdown(&LOOK)] {
        assert!(text.expect("text").ends_with("\nParameter importance: not shown\n"));
    }
}

#[test]
fn limit_cuts_the_trials_and_says_so() {
    let view = SweepView::new(sweep(), Some(1));
    assert_eq!(view.names(), ["d-1/search[2]"]);
    assert!(view.text(&LOOK).expect("text").contains("… and 3 more; --all shows every trial"));
    let json = view.json().expect("JSON");
    assert_eq!(json["best"]["value"], 0.35);
    assert_eq!(json["best"]["params"]["lr"], "0.001");
}

#[test]
fn csv_has_exact_scores_and_a_column_per_parameter() {
    let csv = SweepView::new(sweep(), Some(3)).table(&LOOK).csv();
    assert_eq!(
        csv,
        "trial,status,value,params.lr,params.momentum,took,gpu_hours,stopped_step,reason,last,best,scored_by\n\
         d-1/search[2],complete,0.3123456,0.001,,60000,0.5,,,,,\n\
         d-1/search[0],complete,0.5,0.010,,60000,0.5,,,,,\n\
         d-1/search[1],stopped,0.9,1e-5,,60000,0.5,3,,,,\n"
    );
}

#[test]
fn long_history_keeps_its_first_and_last_entry() {
    let entry = |trials| v1::BestSoFar { trials, ..Default::default() };
    let view =
        SweepView::new(v1::Sweep { history: (1..=50).map(entry).collect(), ..sweep() }, None);
    let csv = view.history(&LOOK).csv();
    let after: Vec<&str> = csv.lines().skip(1).filter_map(|row| row.split(',').next()).collect();
    assert_eq!(after, ["1", "8", "15", "22", "29", "36", "43", "50"]);
}

#[test]
fn sweep_without_trials_shows_only_its_facts() {
    let text = SweepView::new(v1::Sweep::default(), None).text(&LOOK).expect("text");
    assert!(!text.contains("\n\n"), "{text}");
}

#[test]
fn a35_sweep_values_and_names_stay_text() {
    let hostile = "=1|<img src=x>\u{1b}[2J";
    let mut sweep = sweep();
    sweep.trials[0].params.insert("lr".into(), hostile.into());
    sweep.trials[0].reason = hostile.into();
    sweep.reason = hostile.into();
    let progress = sweep.progress.as_mut().expect("progress");
    progress.metric = hostile.into();
    progress.best_params.insert("lr".into(), hostile.into());
    let view = SweepView::new(sweep, None);
    let (markdown, csv) = (view.markdown(&LOOK).expect("Markdown"), view.table(&LOOK).csv());
    for shown in [&view.text(&LOOK).expect("text"), &markdown, &csv] {
        assert!(!shown.contains('\u{1b}'), "{shown:?}");
    }
    assert!(!markdown.contains("<img") && !markdown.contains("1|"), "{markdown}");
    assert!(!csv.contains(",=1"), "{csv}");
}

#[test]
fn table_shows_the_value_that_is_not_the_score_and_the_warnings() {
    let mut sweep = sweep();
    let overfitted = &mut sweep.trials[1];
    (overfitted.last_value, overfitted.best_value) = (Some(0.5), Some(0.2137));
    overfitted.score_note = "last of 3 runs".into();
    sweep.progress.as_mut().expect("progress").warnings.push("only the last run counts".into());

    let text = SweepView::new(sweep, None).text(&LOOK).expect("text");
    for part in ["BEST", "0.2137", "last of 3 runs", "only the last run counts"] {
        assert!(text.contains(part), "{text}");
    }
    assert!(!text.contains("LAST"), "{text}");
}
