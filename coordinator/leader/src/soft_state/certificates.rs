//! The certificates and trusted CAs of the connected agents.
//!
//! `authorities` are the fingerprints of CAs. An agent without support for CA rotation has none.

use runyard_proto::agent::GatewayCertificate;
use runyard_types::NodeName;

use super::{LeaderSoftState, SessionSender};

impl LeaderSoftState {
    /// Records the expiry time of the certificate of a node's session, and the CAs that its agent
    /// trusts.
    pub fn record_session_certificate(
        &self,
        node: &NodeName,
        until_ms: u64,
        mut authorities: Vec<String>,
    ) {
        authorities.sort();
        self.with_inner(|inner| {
            if let Some(connection) = inner.connections.get_mut(node) {
                connection.certificate_until_ms = until_ms;
                connection.authorities = authorities;
                connection.was_asked_to_renew = false;
            }
        });
    }

    /// Returns the expiry time of the certificate of a node's session, or 0 if no session is open.
    pub fn certificate_until_ms(&self, node: &NodeName) -> u64 {
        self.with_inner(|inner| {
            let connection =
                inner.connections.get(node).filter(|connection| connection.session.is_some());
            connection.map_or(0, |connection| connection.certificate_until_ms)
        })
    }

    /// Returns the certificate that a node's gateway presented at its agent's last report.
    pub fn gateway_certificate(&self, node: &NodeName) -> Option<GatewayCertificate> {
        self.with_inner(|inner| inner.connections.get(node)?.health.gateway_certificate.clone())
    }

    /// Returns the CAs that a node's agent trusts, or `None` if no session is open.
    pub fn trusted_authorities(&self, node: &NodeName) -> Option<Vec<String>> {
        self.with_inner(|inner| {
            let connection =
                inner.connections.get(node).filter(|connection| connection.session.is_some())?;
            Some(connection.authorities.clone())
        })
    }

    /// Returns up to `max` agents whose trusted CAs differ from `authorities` and that have not
    /// been asked to renew in their current session. Marks them as asked.
    pub fn select_agents_for_renewal(
        &self,
        authorities: &[String],
        max: usize,
    ) -> Vec<SessionSender> {
        self.with_inner(|inner| {
            let outdated = inner.connections.values_mut().filter(|connection| {
                !connection.was_asked_to_renew
                    && !connection.authorities.is_empty()
                    && connection.authorities != authorities
            });
            let senders = outdated.filter_map(|connection| {
                let sender = connection.session.as_ref()?.sender.clone();
                // If the agent's channel is full, leave it to be asked later, because its session
                // may last for weeks.
                connection.was_asked_to_renew = sender.capacity() > 0;
                connection.was_asked_to_renew.then_some(sender)
            });
            senders.take(max).collect()
        })
    }
}
