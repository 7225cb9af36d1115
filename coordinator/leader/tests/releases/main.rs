//! Tests the release policy: the leader's decisions and the state machine, without processes.

mod age;
mod capture;
mod champion;
mod cluster;
mod deploy_questions;
mod followed_alias;
mod gate_override;
mod hotfix;
mod live_champion;
mod overlapping_runs;
mod overrides;
mod pins;
mod publish;
mod regions;
mod repository;
mod reuse;
mod rollbacks;
mod second_gate;
mod skipped_releases;
mod staged_releases;
mod staging_after_rollback;
mod stopping;
mod table;
mod team;
mod upgrade;
mod waived_approvals;
