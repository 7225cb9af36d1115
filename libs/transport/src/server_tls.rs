//! The TLS listener for one port, which also identifies the client of each connection.

mod config;
mod conn;
mod fair_limiter;
mod half_open;
mod listener;
mod overload;
mod verify;

pub use config::{Audience, TlsConfigError};
pub use conn::{ClientIdentity, ConnectInfo, TlsConn};
pub use fair_limiter::{FairLimiter, FairPermit};
pub use half_open::network_of;
pub use listener::{ListenError, ListenerControl, TlsListener, listen, listen_with_limits};
