//! Integration tests of pipeline parsing, validation and expressions.

mod common;
mod diagnostics;
mod example_files;
mod expressions;
mod gates_and_deployments;
mod malicious_files;
mod reference_page;
mod rules;
