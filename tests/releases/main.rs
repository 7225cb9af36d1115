//! Checks the current binary against the data that each release stored, and the verbs, flags and JSON of the latest ones.
//!
//! `README.md` describes the recordings. A failure here means that a promise of `docs/guide/upgrade.md` is
//! broken, so fix the code and leave the recording as it is.

mod adoption;
mod agent_work;
mod answers;
mod baselines;
mod capture;
mod chunk_index;
mod cli;
mod clock;
mod cluster;
mod committed_model;
mod data;
mod deployments;
mod evaluations;
mod file_versions;
mod gates;
mod live;
mod parallel;
mod promotions;
mod published;
mod ranker;
mod regions;
mod release;
mod repository;
mod shards;
mod sign_on;
mod since_0_3;
mod storage;
mod stored;
mod tiers;
mod tracking;
mod uploads;

runyard_testkit::kill_descendants_on_exit!();
