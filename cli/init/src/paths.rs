//! Compares and classifies the paths of a repository.

/// File extensions of model files.
pub(crate) const MODEL_EXTENSIONS: &[&str] = &[
    "pt",
    "pth",
    "ckpt",
    "pkl",
    "pickle",
    "joblib",
    "h5",
    "hdf5",
    "keras",
    "onnx",
    "safetensors",
    "bin",
    "model",
    "cbm",
];

/// Returns whether `path` is `folder` or is inside it.
pub(crate) fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns a path's directory, which is empty for the repository root.
pub(crate) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Returns a relative path without `.` components and extra slashes. The directory itself is `.`.
pub(crate) fn normalize(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.is_empty() { ".".to_owned() } else { parts.join("/") }
}

/// Returns whether a file holds a program's source code.
pub(crate) fn is_source_file(path: &str) -> bool {
    const EXTENSIONS: &[&str] = &[
        "py", "pyx", "ipynb", "sh", "r", "jl", "lua", "c", "cc", "cpp", "cu", "h", "rs", "go",
        "java", "scala", "sql",
    ];
    path.rsplit_once('.')
        .is_some_and(|(_, extension)| EXTENSIONS.contains(&extension.to_ascii_lowercase().as_str()))
}
