//! Parses a stage's `checkpoint:` key.

use crate::codes::Code;
use crate::model::{Checkpoint, Collect, Notice};
use crate::read::context::{MapShape, ReadContext};
use crate::read::data_checks::read_file_patterns;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const CHECKPOINT: MapShape = MapShape::new("`checkpoint`", schema::Checkpoint::KEYS);

/// The signals that can give a stage notice to save a checkpoint and exit.
const SIGNALS: &[(&str, Notice)] = &[
    ("USR1", Notice::Usr1),
    ("USR2", Notice::Usr2),
    ("HUP", Notice::Hup),
    ("INT", Notice::Int),
    ("TERM", Notice::Term),
];

/// Parses `checkpoint:`, which is a path or a map.
pub(super) fn read_checkpoint(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Checkpoint> {
    /// Which of a gang's workers supply the checkpoint's files.
    const COLLECT_CHOICES: &[(&str, Collect)] = &[("first", Collect::First), ("all", Collect::All)];

    let mut checkpoint = Checkpoint::default();
    if !matches!(node.value, YamlValue::Map(_)) {
        checkpoint.path = cx.workspace_path(node, "`checkpoint`")?;
        return Some(checkpoint);
    }

    let fields = cx.fields(node, &CHECKPOINT)?;
    if let Some(node) = fields.get("path") {
        checkpoint.path = cx.workspace_path(node, "`path`")?;
    }
    if let Some(node) = fields.get("keep") {
        checkpoint.keep = cx.integer_between(node, "`keep`", 1, Checkpoint::KEEP_MAX)?;
    }
    if let Some(node) = fields.get("signal") {
        checkpoint.signal = cx.choice(node, "`signal`", SIGNALS)?;
        if checkpoint.signal == Notice::Term {
            let message = "TERM also ends the workers of a data loader, so the training can crash before it saves";
            cx.warn(Code::SignalEndsLoaders, &node.span, message);
            cx.help("remove `signal`, and save on SIGUSR1");
        }
    }
    if let Some(node) = fields.get("grace") {
        checkpoint.grace = cx.nonzero_duration(node, "`grace`")?;
        if checkpoint.grace > Checkpoint::GRACE_MAX {
            let message = format!("`grace` must be at most {}", Checkpoint::GRACE_MAX);
            cx.error(Code::OutOfRange, &node.span, message);
            cx.help("a drain or preemption has to wait for the grace period");
        }
    }
    if let Some(node) = fields.get("from") {
        checkpoint.from = cx.choice(node, "`from`", COLLECT_CHOICES)?;
    }
    if let Some(node) = fields.get("own-shards") {
        checkpoint.own_shards = read_file_patterns(cx, node, "`own-shards`");
        if checkpoint.from == Collect::First {
            cx.error(
                Code::KeyOutOfPlace,
                &node.span,
                "`own-shards` needs a part from every worker",
            );
            cx.help("remove `from: first`, which saves only the first worker's files");
        }
    }

    Some(checkpoint)
}
