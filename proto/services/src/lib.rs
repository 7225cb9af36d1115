//! Runyard's gRPC services and the JSON encoding of their messages.
//!
//! There are three packages: [`v1`] for users, [`agent`] for agents, and [`peer`] between
//! coordinators. Changes to version 1 packages must be additive, which `tests/descriptors.rs`
//! enforces.

mod checks;
mod codec;
mod descriptors;
mod hidden;
mod json;
mod labels;
mod predictions;
mod reads;
mod status_words;
mod unary;
pub mod unkept_notice;

pub use descriptors::descriptor_set;
pub use json::{JsonError, JsonMethod, from_json, to_json};
pub use labels::{LABEL_BYTES_MAX, LABELS_BYTES_MAX, LABELS_MAX, label_bytes};
pub use predictions::PredictionMessages;

/// The generated code, with modules nested like the proto packages.
#[allow(
    missing_debug_implementations,
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
mod runyard {
    pub mod v1 {
        include!("../generated/runyard.v1.rs");
    }
    pub mod agent {
        pub mod v1 {
            include!("../generated/runyard.agent.v1.rs");
        }
    }
    pub mod peer {
        pub mod v1 {
            include!("../generated/runyard.peer.v1.rs");
        }
    }
}

pub use runyard::agent::v1 as agent;
pub use runyard::peer::v1 as peer;
pub use runyard::v1;

/// The TLS server name that agents connect to. Only this name requests a client certificate.
pub const AGENT_SERVER_NAME: &str = "agent.runyard";
/// The TLS server name that users connect to.
pub const USER_SERVER_NAME: &str = "runyard";
/// The TLS server name for users who know several coordinators. A coordinator without a leader
/// makes these clients fail over to another.
pub const ROAMING_SERVER_NAME: &str = "roaming.runyard";

/// Returns the port of the relay of a replica that listens on `port`. It is lower because some servers
/// take the ports above theirs, and by two because Linux gives every other port to connections.
pub const fn relay_port(port: u16) -> u16 {
    port.saturating_sub(2)
}
/// The session protocol version that this binary implements.
pub const SESSION_PROTOCOL: u32 = 1;
/// The project whose blobs hold the binaries for agent upgrades.
pub const PROGRAMS_PROJECT: &str = "runyard.programs";
/// The `file_name` with which the CLI of every release submits an ad hoc command.
pub const ADHOC_FILE_NAME: &str = "(command)";
/// Maximum size of a message on any service, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
