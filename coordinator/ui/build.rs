//! Lists the web UI's built files, so that the crate embeds them.

use std::path::Path;

const UI_DIR: &str = "dist";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={UI_DIR}");
    let table = ui_files().map_err(|error| format!("failed to list {UI_DIR}: {error}"))?;
    Ok(std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("ui_files.rs"), table)?)
}

/// Returns the source of a slice with the name and the contents of each of the web UI's files.
fn ui_files() -> std::io::Result<String> {
    let mut rows = Vec::new();
    for entry in std::fs::read_dir(UI_DIR)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') {
            let path = format!("/{UI_DIR}/{name}");
            let path = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?})");
            rows.push(format!("({name:?}, include_bytes!({path})),\n"));
        }
    }
    rows.sort();
    Ok(format!("&[\n{}]\n", rows.concat()))
}
