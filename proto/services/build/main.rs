//! Checks that `generated/` is current, and with the feature `generate` updates it first.
//!
//! The code is committed so that a build need not compile the generator and its dependencies.

#[cfg(feature = "generate")]
mod generate;

use std::path::Path;

const FILES: [&str; 15] = [
    "runyard/v1/common.proto",
    "runyard/v1/runs.proto",
    "runyard/v1/sweeps.proto",
    "runyard/v1/experiments.proto",
    "runyard/v1/fleet.proto",
    "runyard/v1/models.proto",
    "runyard/v1/datasets.proto",
    "runyard/v1/provenance.proto",
    "runyard/v1/repositories.proto",
    "runyard/v1/pipelines.proto",
    "runyard/v1/blobs.proto",
    "runyard/v1/storage.proto",
    "runyard/v1/workers.proto",
    "runyard/agent/v1/agent.proto",
    "runyard/peer/v1/peer.proto",
];

/// Holds the [`source_checksum`] at the time of generation.
const CHECKSUM: &str = "generated/checksum";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    println!("cargo::rerun-if-changed=generated");

    #[cfg(feature = "generate")]
    generate::update_files()?;

    if std::fs::read_to_string(CHECKSUM).ok() != Some(source_checksum()?) {
        return Err("proto/services/generated is out of date; \
            run `cargo check -p runyard-proto --features generate`"
            .into());
    }
    Ok(())
}

/// Hashes the generator and the `.proto` files with FNV-1a, which needs no dependency.
fn source_checksum() -> std::io::Result<String> {
    let mut sources = include_bytes!("generate.rs").to_vec();
    for file in FILES {
        sources.extend(std::fs::read(Path::new("proto").join(file))?);
    }

    let hash = sources.into_iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    Ok(format!("{hash:016x}\n"))
}
