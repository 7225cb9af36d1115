//! Checks the current binary against every recorded release: stored data, JSON answers, verbs and flags.
//!
//! `README.md` describes the recordings. A failure here means that a promise of `docs/guide/upgrade.md` is
//! broken, so fix the code and leave the recording as it is.

mod answers;
mod cli;
mod cluster;
mod data;
mod deployments;
mod gates;
mod live;
mod release;
mod repository;
mod storage;
mod stored;
mod tracking;
