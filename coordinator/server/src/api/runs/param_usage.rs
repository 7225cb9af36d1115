//! Detects which stages read a parameter in their code.
//!
//! A parameter that the pipeline file references in some stages goes only to those stages. A script
//! may read it too, in which case it must be passed to that script's stage and be part of the
//! stage's cache key.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_blobs::tree::ChunkSource as _;
use runyard_leader::{content_key, stage_spec};
use runyard_pipeline::{Pipeline, param_variable};
use runyard_proto::v1::CodeFile;
use runyard_types::{Digest, Name, ProjectName, StageName};

/// For each parameter, the stages whose code reads it.
pub(crate) type ParamUsage = BTreeMap<Name, BTreeSet<StageName>>;

/// The prefix of parameter environment variables.
const VARIABLE_PREFIX: &str = "RUNYARD_PARAM_";
/// A file with more chunks is assumed not to be a script.
const CHUNKS_MAX: usize = 4;

/// Scans the code for parameters that some stages reference and others do not, the only ones for
/// which it matters. Files that are not in the store, as may be the case for a plan, are skipped.
pub(crate) fn param_usage(
    store: &BlobStore,
    project: &ProjectName,
    files: &[CodeFile],
    pipeline: &Pipeline,
    params: &BTreeMap<String, String>,
) -> ParamUsage {
    let mut params_to_scan = Vec::new();
    for name in pipeline.params.keys() {
        let is_referenced = pipeline.stages.iter().any(|it| stage_spec::mentions_param(it, name));
        let other_stages =
            Vec::from_iter(pipeline.stages.iter().filter(|it| !stage_spec::gets_param(it, name)));
        if is_referenced && !other_stages.is_empty() {
            params_to_scan.push((name, param_variable(name), other_stages));
        }
    }

    let mut usage = ParamUsage::new();
    if params_to_scan.is_empty() {
        return usage;
    }

    let files_by_stage: BTreeMap<&StageName, _> = pipeline
        .stages
        .iter()
        .map(|stage| {
            let code = content_key::code_files_in_listing(files, stage, pipeline.version);
            let mut paths: std::collections::BTreeSet<String> = code.into_keys().collect();
            if stage.inline_server().is_some() {
                paths.extend(content_key::files_named_by_server(
                    store,
                    project,
                    files,
                    stage,
                    params.values().cloned().collect(),
                ));
            }
            (&stage.name, paths)
        })
        .collect();

    for file in files {
        let text = script_text(store, project, file);
        let Some(text) = text.filter(|text| text.contains(VARIABLE_PREFIX)) else { continue };
        for (name, variable, other_stages) in &params_to_scan {
            // A script that builds the variable name from the bare prefix may read any parameter.
            if stage_spec::contains_word(&text, variable)
                || stage_spec::contains_word(&text, VARIABLE_PREFIX)
            {
                let readers = other_stages
                    .iter()
                    .filter(|stage| files_by_stage[&stage.name].contains(&file.path));
                usage
                    .entry((*name).clone())
                    .or_default()
                    .extend(readers.map(|stage| stage.name.clone()));
            }
        }
    }
    usage
}

/// Returns the file's text, unless it is binary, too large for a script, or not in the store.
pub(super) fn script_text(
    store: &BlobStore,
    project: &ProjectName,
    file: &CodeFile,
) -> Option<String> {
    if file.chunks.len() > CHUNKS_MAX {
        return None;
    }

    let source = store.chunk_source(project);
    let mut bytes = Vec::new();
    for chunk in &file.chunks {
        bytes.extend_from_slice(&source.chunk(&Digest::parse(chunk).ok()?).ok()?);
    }

    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_read_by_script_counts_as_used_by_its_stage() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let project = ProjectName::default_project();
        let file = |path: &str, text: &str| CodeFile {
            path: path.to_owned(),
            executable: false,
            chunks: vec![store.put_blob(&project, text.to_owned()).expect("kept").to_string()],
        };
        let parse = |pipeline: &str| {
            runyard_pipeline::parse("runyard.yaml", pipeline).expect("it is right").pipeline
        };
        let pipeline = parse(
            "version: 3\nname: t\nparams: { lr: 0.1, seed: 1 }\nstages:\n  a: { run: 'python a.py $RUNYARD_PARAM_LR $RUNYARD_PARAM_SEED' }\n  b: { run: python b.py, code: [b.py] }\n  c: { run: python c.py, code: [c.py] }\n  d: { run: python d.py, code: [d.py] }\n",
        );
        let files = [
            file("b.py", "os.environ['RUNYARD_PARAM_LR']"),
            file("c.py", "os.environ['RUNYARD_PARAM_' + name.upper()]"),
            file("d.py", "print('RUNYARD_PARAM_LR_MAX')"),
            CodeFile { path: "e.py".into(), chunks: vec!["00".into()], ..CodeFile::default() },
        ];
        let found = param_usage(&store, &project, &files, &pipeline, &BTreeMap::new());
        let of = |name: &str| {
            let stages = found.get(&Name::new(name).expect("a name")).into_iter().flatten();
            stages.map(|stage| stage.as_str()).collect::<Vec<_>>()
        };
        assert_eq!((of("lr"), of("seed")), (vec!["b", "c"], vec!["c"]));

        let nobody = parse(
            "version: 3\nname: t\nparams: { lr: 0.1 }\nstages: { b: { run: python b.py } }\n",
        );
        assert_eq!(
            param_usage(&store, &project, &files, &nobody, &BTreeMap::new()),
            ParamUsage::new(),
            "all get it anyway"
        );
    }
}
