//! Integration tests of pipeline parsing, validation and expressions.

mod changed_gates;
mod common;
mod diagnostics;
mod example_files;
mod expressions;
mod gate_checks;
mod gates_and_deployments;
mod malicious_files;
mod patterns;
mod reference_page;
mod results;
mod rules;
mod schedules;
mod triggers;
mod typed_text;
