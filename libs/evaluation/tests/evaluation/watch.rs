//! Seeded simulations of the tests that compare a revision with its predecessor.

mod false_alarms;
mod power;
mod rare_feedback;
mod traffic;
