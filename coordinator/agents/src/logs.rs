//! Reads logs: workers' logs (sealed segments and the live tail, joined by offset) and agents' own
//! logs, which only the agents store.

pub mod agent_log;
pub mod reader;
