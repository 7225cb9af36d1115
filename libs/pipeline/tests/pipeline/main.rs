//! Integration tests of pipeline parsing, validation and expressions.

mod args;
mod changed_gates;
mod common;
mod data_inputs;
mod diagnostics;
mod example_files;
mod expressions;
mod gate_checks;
mod gates_and_deployments;
mod gpu_shares;
mod malicious_files;
mod patterns;
mod reference_page;
mod results;
mod rules;
mod schedules;
mod search_spaces;
mod sweep_references;
mod sweeps;
mod triggers;
mod typed_text;
mod upgrade;
mod version_1_warnings;
mod version_2_keys;
mod wandb;
