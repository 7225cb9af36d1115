//! Logs: sealed segments and the live end, joined by offset; and the agents' own, which only they have.

pub(crate) mod agent_log;
pub(crate) mod reader;
