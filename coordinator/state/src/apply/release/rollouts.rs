//! Revisions of deployments, from their creation to their replicas. `revision` has the one function
//! that sets the serving revision.

mod access;
mod deploy;
mod evidence;
mod follow;
mod publish;
mod replace;
mod replay;
mod replicas;
mod revision;
mod rollout;
mod scale;
mod stage_release;

pub(super) use deploy::RevisionCause;
