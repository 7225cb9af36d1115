//! Integration tests of result parsing, statistics and gates.

mod anchor;
mod baselines;
mod calibration;
mod champion;
mod checklists;
mod columns;
mod defaults;
mod formats;
mod gate;
mod holdout;
mod narrowing;
mod own_metric;
mod properties;
mod rates;
mod reference;
mod related_examples;
mod relative_margins;
mod report;
mod results;
mod runner;
mod seed_gates;
mod since_release;
mod tools;
mod verdicts;
mod watch;

runyard_testkit::kill_descendants_on_exit!();
