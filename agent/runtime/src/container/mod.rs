//! Stages in containers, by the podman or docker of the host.
//!
//! A shim runs the engine's client as its stage. The client attaches to the container, hands on the signals that it gets,
//! and ends with the container's exit status. What it leaves when it is killed is found by the worker's name.

pub mod cdi;
mod command;
mod engine;
mod exec;
mod image;
mod local_images;
mod vulnerabilities;

pub use command::{
    BindMount, ContainerError, ContainerSpec, NetworkMode, PublishedPort, published, user,
};
pub use engine::{ContainerEngine, EngineError, EngineUnavailable};
pub use exec::{ContainerExec, ExecProcesses};
pub use image::{IMAGE_SIZE_TIMEOUT, ImageEntrypoint, ImagePullError};
pub use local_images::LocalImageCache;
pub use vulnerabilities::VulnerableRuntime;
