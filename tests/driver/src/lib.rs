//! A fake NVIDIA driver library, for testing GPU support without a GPU.
//!
//! A test writes a [`DriverScenario`] to a file and sets [`SCENE_VARIABLE`] to its path in the
//! process that loads [`library`], as either NVML or CUDA. Each call rereads the file, so devices
//! can appear, disappear and fail while they are monitored.
//!
//! Invariant: struct layouts and error codes match NVIDIA's header, and any value that the scenario
//! omits is "not supported", as on real devices.
#![expect(unsafe_code, reason = "it is a C library")]

mod cuda;
mod device;
mod events;
mod holders;
pub mod profiles;
mod ptx;
mod response;
mod scenario;
mod system;

use std::path::PathBuf;

pub use scenario::{
    ComputeBehavior, DriverFault, DriverScenario, FakeGpu, GpuProcess, MigInstance, RemappedRows,
    SCENE_VARIABLE, XidEvent,
};

/// Returns the path of the built library: beside the calling test, or in the `deps` directory
/// beside a binary.
///
/// # Panics
/// Panics if the library is in neither place, for example because the calling binary was copied.
pub fn library() -> PathBuf {
    const NAME: &str = "librunyard_fake_driver.so";
    let own = std::env::current_exe().expect("the test's own path");
    let places = [own.with_file_name(NAME), own.with_file_name("deps").join(NAME)];
    let found = places.iter().find(|place| place.exists());
    found.unwrap_or_else(|| panic!("none of {places:?} is there")).clone()
}
