//! Integration tests of the command line: output formats, exit codes, prompts and permissions.

mod cloned_agent;
mod docs_paths;
mod json;
mod message_text;
mod offline;
mod operator;
mod permissions;
mod prompt;
mod queries;
mod releases;
mod roles;
mod strict_validation;
mod validate;

runyard_testkit::kill_descendants_on_exit!();
