//! Addresses and credentials for connecting to the coordinators of a [`HaCluster`].

use runyard_harness::HaCluster;
use runyard_transport::token::UserToken;
use runyard_transport::{TrustAnchor, certificate_from_pem};

use crate::BenchError;
use crate::client::BenchClient;
use crate::processes;

/// Addresses and credentials for connecting as the admin.
#[derive(Debug, Clone)]
pub(crate) struct AdminAccess {
    /// Addresses of all coordinators.
    pub(crate) addresses: Vec<String>,
    pub(crate) trust: TrustAnchor,
    pub(crate) token: UserToken,
}

impl AdminAccess {
    pub(crate) fn of(group: &HaCluster) -> Result<Self, BenchError> {
        let read = |path: &str| std::fs::read_to_string(group.root().join(path));
        let token = read("home/c1/admin.token")?.trim().parse();
        Ok(Self {
            addresses: group.addresses().split(',').map(str::to_owned).collect(),
            trust: TrustAnchor::Ca(certificate_from_pem(&read("ca.pem")?)?),
            token: token.map_err(|_| "the admin's token cannot be read")?,
        })
    }

    /// Connects a client that uses any coordinator that responds.
    pub(crate) async fn any(&self) -> Result<BenchClient, BenchError> {
        BenchClient::connect(&self.addresses, self.trust.clone(), &self.token).await
    }

    /// Connects a client to coordinator `number` only, modulo the cluster size.
    pub(crate) async fn one(&self, number: usize) -> Result<BenchClient, BenchError> {
        let address = self.addresses[number % self.addresses.len()].clone();
        BenchClient::connect(&[address], self.trust.clone(), &self.token).await
    }
}

/// Returns the process ID of the coordinator `name`.
pub(crate) fn pid(group: &HaCluster, name: &str) -> Result<u32, BenchError> {
    let home = group.root().join("home").join(name).display().to_string();
    let found = processes::with_argument(&home).into_iter().next();
    found.ok_or_else(|| format!("{name} does not run").into())
}
