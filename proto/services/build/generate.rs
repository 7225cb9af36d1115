//! Compiles the `.proto` files without `protoc`, and saves their descriptors for the JSON encoding.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use protox::prost_reflect::prost::Message as _;

use crate::{CHECKSUM, FILES, source_checksum};

/// Updates the committed files. Unchanged ones are not written, because Cargo would rebuild their users.
pub(crate) fn update_files() -> Result<(), Box<dyn std::error::Error>> {
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    compile(&out)?;

    for entry in std::fs::read_dir(out)? {
        let entry = entry?;
        write_if_changed(
            &Path::new("generated").join(entry.file_name()),
            &std::fs::read(entry.path())?,
        )?;
    }
    Ok(write_if_changed(Path::new(CHECKSUM), source_checksum()?.as_bytes())?)
}

fn write_if_changed(path: &Path, content: &[u8]) -> std::io::Result<()> {
    if std::fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    std::fs::write(path, content)
}

fn compile(out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let descriptors = protox::compile(FILES, ["proto"])?;
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    write_file_table(out)?;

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

/// Writes the table of `src/descriptors.rs`: for each file, the names that it defines and a
/// descriptor set with its imports and without comments.
fn write_file_table(out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let mut table = format!("static FILES: [ProtoFile; {}] = [\n", FILES.len());
    for (index, path) in FILES.into_iter().enumerate() {
        let mut compiler = protox::Compiler::new(["proto"])?;
        let set = compiler.include_imports(true).open_file(path)?.file_descriptor_set();
        std::fs::write(out.join(format!("file-{index}.bin")), set.encode_to_vec())?;

        let file = set.file.iter().find(|file| file.name() == path).ok_or(path)?;
        let messages = file.message_type.iter().map(|message| message.name());
        let names: Vec<&str> =
            messages.chain(file.service.iter().map(|service| service.name())).collect();
        let package = file.package();
        writeln!(
            table,
            "ProtoFile::new({package:?}, &{names:?}, include_bytes!(\"file-{index}.bin\")),"
        )?;
    }
    Ok(std::fs::write(out.join("files.rs"), table + "];\n")?)
}
