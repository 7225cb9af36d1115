//! Runs stages in containers, using the host's podman or docker.
//!
//! The shim runs the engine's client as its stage process. The client attaches to the container,
//! forwards signals and exits with the container's exit status. If the client is killed, its
//! leftovers are found by the worker's name.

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
