//! The only writer of model aliases and of what deployments serve.

mod alarm;
mod alias;
mod deploy;
mod gate;
mod revision;
mod rollback;
mod rolled_back_model;
mod rollout;
mod scale;
