//! The `Fleet` RPCs that administer the cluster: status, coordinators, backups, certificates, keys and the audit log.

pub(super) mod audit;
mod backup_stream;
pub(super) mod backups;
pub(super) mod certificates;
pub(super) mod cluster;
pub(super) mod invitations;
pub(super) mod key_rotation;
