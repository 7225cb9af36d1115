//! Compares the checker with a brute-force search over all orders, and verifies its
//! counterexamples.

use std::collections::BTreeSet;
use std::fmt::Debug;

use crate::dice::Dice;
use runyard_linearizability::runyard::{
    AliasCall, AliasModel, AliasResponse, AssignRunNumber, RunCall, RunModel, RunNumberModel,
    RunResponse, RunState,
};
use runyard_linearizability::{
    CheckLimits, Counterexample, Operation, SequentialModel, Verdict, check,
};
use runyard_testkit::case_count;

/// With more operations, brute force is too slow.
const OPERATIONS_MAX: u64 = 7;

type Operations<M> = Vec<Operation<<M as SequentialModel>::Call, <M as SequentialModel>::Answer>>;

/// Returns whether some order of all completed operations, plus any subset of the others, explains
/// all responses. Uses only the model's steps, not its pruning hints.
fn has_order<M: SequentialModel>(model: &M, operations: &Operations<M>) -> bool {
    fn go_on<M: SequentialModel>(
        model: &M,
        operations: &Operations<M>,
        placed: &mut Vec<usize>,
        state: &M::State,
    ) -> bool {
        let left: Vec<usize> =
            (0..operations.len()).filter(|number| !placed.contains(number)).collect();
        if left.iter().all(|number| operations[*number].answer.is_none()) {
            return true;
        }
        for number in &left {
            let operation = &operations[*number];
            let is_after = |other: &usize| {
                operations[*other].answer.as_ref().is_some_and(|(at, _)| *at < operation.called_at)
            };
            if left.iter().any(is_after) {
                continue;
            }
            let mut next = Vec::new();
            let answer = operation.answer.as_ref().map(|(_, answer)| answer);
            model.step(state, &operation.call, answer, &mut next);
            placed.push(*number);
            if next.iter().any(|state| go_on(model, operations, placed, state)) {
                return true;
            }
            placed.pop();
        }
        false
    }
    go_on(model, operations, &mut Vec::new(), &model.start())
}

/// Generates a linearizable history by taking steps at random times, then often corrupts it.
fn history<M: SequentialModel>(
    model: &M,
    dice: &mut Dice,
    calls: &[M::Call],
    answers: &[M::Answer],
) -> Operations<M> {
    let (mut operations, mut state) = (Vec::new(), model.start());
    for id in 0..=dice.below(OPERATIONS_MAX) as usize {
        // Draw a call and list its possible responses, each with the resulting state.
        let mut draw = || {
            let (call, mut fitting) = (dice.pick(calls).clone(), Vec::new());
            for answer in answers {
                let mut next = Vec::new();
                model.step(&state, &call, Some(answer), &mut next);
                fitting.extend(next.into_iter().map(|next| (answer.clone(), next)));
            }
            (call, fitting)
        };
        let (mut call, mut fitting) = draw();
        for _ in 0..5 {
            if fitting.is_empty() {
                (call, fitting) = draw();
            }
        }
        let moment = 10 * (id as u64 + 1);
        let called_at = moment - dice.below(moment.min(30));
        let answer = if dice.percent(20) || fitting.is_empty() {
            let mut next = Vec::new();
            model.step(&state, &call, None, &mut next);
            if let Some(next) = next.first().filter(|_| dice.percent(50)) {
                state = next.clone();
            }
            None
        } else {
            let (answer, next) = dice.pick(&fitting).clone();
            state = next;
            Some((moment + dice.below(30), answer))
        };
        operations.push(Operation { id, call, called_at, answer });
    }
    while dice.percent(70) {
        let place = dice.below(operations.len() as u64) as usize;
        let Operation { call, called_at, answer, .. } = &mut operations[place];
        if let Some((at, answer)) = answer {
            match dice.below(4) {
                0 => *answer = dice.pick(answers).clone(),
                1 => *call = dice.pick(calls).clone(),
                2 => *at = *called_at,
                _ => *called_at = *at,
            }
        }
    }
    operations
}

fn explained<M: SequentialModel>(
    model: &M,
    operations: &Operations<M>,
    clash: &Counterexample<M::State>,
) {
    let mut answers: Vec<(u64, usize)> = operations
        .iter()
        .filter_map(|operation| Some((operation.answer.as_ref()?.0, operation.id)))
        .collect();
    answers.sort_unstable();
    assert_eq!(answers[clash.fitting].1, clash.culprit, "{clash:?}");
    let until = |end: usize, only: Option<&BTreeSet<usize>>| -> Operations<M> {
        let known: BTreeSet<usize> = answers[..end].iter().map(|(_, id)| *id).collect();
        let is_kept = |id: &usize| known.contains(id) && only.is_none_or(|only| only.contains(id));
        let cut = |operation: &Operation<M::Call, M::Answer>| {
            let answer = operation.answer.clone().filter(|_| is_kept(&operation.id));
            Operation { answer, ..operation.clone() }
        };
        let last = answers[end.max(1) - 1].0;
        operations.iter().filter(|operation| operation.called_at <= last).map(cut).collect()
    };
    assert!(
        has_order(model, &until(clash.fitting, None)),
        "a shorter beginning has none: {clash:?}"
    );
    let end = clash.fitting + 1;
    assert!(!has_order(model, &until(end, None)), "a longer beginning is needed: {clash:?}");
    let mut only: BTreeSet<usize> = clash.with.iter().copied().collect();
    only.insert(clash.culprit);
    assert!(!has_order(model, &until(end, Some(&only))), "they can be reconciled: {clash:?}");
    for id in &clash.with {
        only.remove(id);
        assert!(has_order(model, &until(end, Some(&only))), "{id} has no part in it: {clash:?}");
        only.insert(*id);
    }
}

#[track_caller]
fn compare<M: SequentialModel>(model: &M, calls: &[M::Call], answers: &[M::Answer]) {
    let given = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let count = u64::from(case_count(2_000, 20_000));
    let first = given("RUNYARD_TEST_SEED").unwrap_or(1);
    let mut valid = 0;
    for seed in first..first + count {
        let operations = history(model, &mut Dice(seed), calls, answers);
        let fail = |what: &dyn Debug| -> ! {
            panic!("RUNYARD_TEST_SEED={seed}: {what:?} for\n{operations:#?}")
        };
        let wanted = has_order(model, &operations);
        // Without memoization the search is slower but must reach the same verdict.
        let memory_bytes = if seed % 2 == 0 { 0 } else { 1 << 20 };
        match check(model, &operations, CheckLimits { memory_bytes, ..CheckLimits::default() }) {
            Verdict::Valid if wanted => valid += 1,
            Verdict::Invalid(clash) if !wanted => {
                let told = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                    explained(model, &operations, &clash);
                }));
                if told.is_err() {
                    fail(&clash);
                }
            }
            other => fail(&other),
        }
    }
    let share = valid * 100 / count;
    println!("{share} % of {count} histories are valid");
    assert!((10..=95).contains(&share), "{share} % are valid: the histories are one-sided");
}

#[test]
fn checker_agrees_with_brute_force_on_alias_histories() {
    let mut calls = vec![AliasCall::Read, AliasCall::Read, AliasCall::Set(None)];
    let mut answers = vec![
        AliasResponse::Conflict,
        AliasResponse::NotFound,
        AliasResponse::Moved { revision: None },
        AliasResponse::Is { version: None, revision: None },
    ];
    for version in 1..=2 {
        calls.push(AliasCall::Set(Some(version)));
        for expected in 0..=3 {
            calls.push(AliasCall::CompareAndSet { expected, version: Some(version) });
        }
        answers.push(AliasResponse::Is { version: Some(version), revision: None });
        for revision in 1..=5 {
            answers.push(AliasResponse::Is { version: Some(version), revision: Some(revision) });
            answers.push(AliasResponse::Moved { revision: Some(revision) });
        }
    }
    compare(&AliasModel, &calls, &answers);
}

#[test]
fn checker_agrees_with_brute_force_on_run_histories() {
    let calls = [
        RunCall::Submit { request: 0 },
        RunCall::Submit { request: 0 },
        RunCall::Submit { request: 1 },
        RunCall::Cancel,
        RunCall::Read,
        RunCall::Read,
    ];
    let answers = [
        RunResponse::Submitted,
        RunResponse::Conflict,
        RunResponse::Cancelled,
        RunResponse::Ended,
        RunResponse::NotFound,
        RunResponse::Is(RunState::Queued),
        RunResponse::Is(RunState::Running),
        RunResponse::Is(RunState::Stopping),
        RunResponse::Is(RunState::Succeeded),
        RunResponse::Is(RunState::Cancelled),
    ];
    compare(&RunModel, &calls, &answers);
}

#[test]
fn of_numbers() {
    let calls: Vec<_> = (1..=12).map(AssignRunNumber).collect();
    compare(&RunNumberModel, &calls, &[()]);
}
