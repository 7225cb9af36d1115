//! Compiles the `.proto` files without `protoc`, and saves their descriptors for the JSON encoding.

use std::path::PathBuf;

use prost::Message as _;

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

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;

    // Messages that hold secrets have a custom `Debug` that shows only the length: see
    // `src/hidden.rs`.
    let hidden = [
        ".runyard.v1.SetSecretRequest",
        ".runyard.v1.SetSsoRequest",
        ".runyard.v1.RotateAuthorityRequest",
        ".runyard.agent.v1.Secret",
    ];
    let build = tonic_prost_build::configure().bytes(".").btree_map(".").skip_debug(hidden);
    build.codec_path("crate::codec::SmallBuffers").compile_fds(descriptors)?;

    // Routes unary RPCs through `src/unary.rs`, which gives the reason. If tonic's output changes,
    // the RPCs still work, and that module is reported as dead code.
    for package in ["runyard.v1.rs", "runyard.agent.v1.rs", "runyard.peer.v1.rs"] {
        let source = std::fs::read_to_string(out.join(package))?
            .replace("self.inner.unary(", "crate::unary::call(&mut self.inner, ")
            .replace("grpc.unary(", "crate::unary::serve(&mut grpc, ");
        std::fs::write(out.join(package), source)?;
    }
    Ok(())
}
