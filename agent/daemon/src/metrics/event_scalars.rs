//! Decodes the scalars of a TensorBoard event, and names their metrics.
//!
//! The messages are the parts of TensorBoard's `event.proto`, `summary.proto` and `tensor.proto`
//! that scalars use, and those by which images and audio are recognized.

use bytes::Bytes;
use prost::{DecodeError, Message};

/// Directories whose name is the only difference between the curves of one tag, as with Keras.
const SPLITS: [&str; 8] =
    ["train", "training", "val", "valid", "validation", "eval", "evaluation", "test"];

#[derive(Clone, PartialEq, Message)]
pub(super) struct Event {
    /// Unix seconds.
    #[prost(double, tag = "1")]
    pub(super) wall_time: f64,
    #[prost(int64, tag = "2")]
    pub(super) step: i64,
    #[prost(message, optional, tag = "5")]
    pub(super) summary: Option<Summary>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Summary {
    /// Encoded [`SummaryValue`]s. They are decoded one at a time, to limit memory.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) values: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SummaryValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) tag: Bytes,
    #[prost(float, optional, tag = "2")]
    pub(super) simple_value: Option<f32>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(super) image: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    audio: Option<Bytes>,
    #[prost(message, optional, tag = "8")]
    tensor: Option<Tensor>,
    #[prost(message, optional, tag = "9")]
    metadata: Option<SummaryMetadata>,
}

#[derive(Clone, PartialEq, Message)]
struct SummaryMetadata {
    #[prost(message, optional, tag = "1")]
    plugin: Option<PluginData>,
}

#[derive(Clone, PartialEq, Message)]
struct PluginData {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Tensor {
    #[prost(int32, tag = "1")]
    dtype: i32,
    #[prost(message, optional, tag = "2")]
    shape: Option<TensorShape>,
    #[prost(bytes = "bytes", tag = "4")]
    content: Bytes,
    #[prost(float, repeated, tag = "5")]
    floats: Vec<f32>,
    #[prost(double, repeated, tag = "6")]
    doubles: Vec<f64>,
    #[prost(int32, repeated, tag = "7")]
    ints: Vec<i32>,
    #[prost(int64, repeated, tag = "10")]
    longs: Vec<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct TensorShape {
    #[prost(message, repeated, tag = "2")]
    dimensions: Vec<TensorDimension>,
}

#[derive(Clone, PartialEq, Message)]
struct TensorDimension {
    #[prost(int64, tag = "1")]
    size: i64,
}

impl Event {
    /// Calls `on_scalar` with the tag and value of each scalar. Returns whether the event also has
    /// an image or audio.
    pub(super) fn for_each_scalar(
        self,
        mut on_scalar: impl FnMut(&str, f64),
    ) -> Result<bool, DecodeError> {
        let mut has_media = false;
        for value in self.summary.into_iter().flat_map(|summary| summary.values) {
            let value = SummaryValue::decode(value)?;
            has_media |= value.is_media();
            if let Some(number) = value.scalar() {
                on_scalar(&String::from_utf8_lossy(&value.tag), number);
            }
        }
        Ok(has_media)
    }
}

impl SummaryValue {
    /// Returns the plugin's name, which writers may leave empty after a tag's first event.
    fn plugin(&self) -> &[u8] {
        let plugin = self.metadata.as_ref().and_then(|metadata| metadata.plugin.as_ref());
        plugin.map(|plugin| &plugin.name[..]).unwrap_or_default()
    }

    /// PyTorch writes the fields for media, and TensorFlow 2 a tensor for their plugin.
    fn is_media(&self) -> bool {
        self.image.is_some()
            || self.audio.is_some()
            || matches!(self.plugin(), b"images" | b"audio")
    }

    fn scalar(&self) -> Option<f64> {
        if !matches!(self.plugin(), b"" | b"scalars") {
            return None;
        }
        self.simple_value.map(widen).or_else(|| self.tensor.as_ref()?.scalar())
    }
}

impl Tensor {
    fn scalar(&self) -> Option<f64> {
        const FLOAT: i32 = 1;
        const DOUBLE: i32 = 2;
        const INT32: i32 = 3;
        const INT64: i32 = 9;

        if self
            .shape
            .iter()
            .flat_map(|shape| &shape.dimensions)
            .any(|dimension| dimension.size != 1)
        {
            return None;
        }
        match self.dtype {
            FLOAT => self.element(&self.floats, f32::from_le_bytes).map(widen),
            DOUBLE => self.element(&self.doubles, f64::from_le_bytes),
            INT32 => self.element(&self.ints, i32::from_le_bytes).map(f64::from),
            INT64 => self.element(&self.longs, i64::from_le_bytes).map(|long| long as f64),
            _ => None,
        }
    }

    /// Returns the only element, which is either in a typed list or in the raw content.
    fn element<T: Copy, const N: usize>(&self, list: &[T], decode: fn([u8; N]) -> T) -> Option<T> {
        match list {
            [] => self.content[..].try_into().ok().map(decode),
            [only] => Some(*only),
            _ => None,
        }
    }
}

/// Converts by way of the shortest decimal form, so that a logged 0.9 still satisfies `>= 0.9`.
fn widen(value: f32) -> f64 {
    // Whole numbers are exact, and their shortest form may have fewer digits.
    if value.fract() == 0.0 { value.into() } else { value.to_string().parse().unwrap_or(f64::NAN) }
}

/// Returns the metric name of `tag` in an event file in `directory`. `is_nested` says that a
/// directory above also has an event file.
///
/// The name does not depend on which other curves exist, since sweeps and conditions refer to it.
pub(super) fn metric_name(directory: &str, is_nested: bool, tag: &str) -> String {
    let (parent, dir_name) = directory.rsplit_once('/').unwrap_or(("", directory));
    if is_nested {
        // `add_scalars(tag, {key: value})` writes to `TAG_KEY` in torch, and `TAG/KEY` in tensorboardX.
        if let Some(key) = dir_name.strip_prefix(&format!("{}_", tag.replace('/', "_"))) {
            return format!("{tag}/{key}");
        }
        if parent.ends_with(&format!("/{tag}")) {
            return format!("{tag}/{dir_name}");
        }
    }

    let is_split = SPLITS.iter().any(|split| dir_name.eq_ignore_ascii_case(split));
    if is_split && tag.split_once('/').is_none_or(|(first, _)| first != dir_name) {
        format!("{dir_name}/{tag}")
    } else {
        tag.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn scalar(tensor: Tensor, plugin: &'static str) -> Option<f64> {
        let metadata = SummaryMetadata { plugin: Some(PluginData { name: plugin.into() }) };
        SummaryValue { tensor: Some(tensor), metadata: Some(metadata), ..Default::default() }
            .scalar()
    }

    #[test]
    fn only_single_numbers_of_the_scalars_plugin_are_scalars() {
        let raw = |dtype, bytes: &[u8]| Tensor {
            dtype,
            content: Bytes::copy_from_slice(bytes),
            ..Tensor::default()
        };
        let float = Tensor { dtype: 1, floats: vec![0.9], ..Tensor::default() };
        assert_eq!(scalar(float.clone(), "scalars"), Some(0.9));
        assert_eq!(scalar(float.clone(), ""), Some(0.9));
        assert_eq!(scalar(float.clone(), "hparams"), None);
        assert_eq!(scalar(raw(1, &0.1_f32.to_le_bytes()), "scalars"), Some(0.1));
        assert_eq!(scalar(raw(2, &0.3_f64.to_le_bytes()), "scalars"), Some(0.3));
        assert_eq!(scalar(raw(9, &(-7_i64).to_le_bytes()), "scalars"), Some(-7.0));
        assert_eq!(scalar(raw(1, &[0; 8]), "scalars"), None);
        assert_eq!(scalar(raw(7, b"text"), ""), None);
        // A constant tensor stores its value once, whatever its shape.
        let shape = Some(TensorShape { dimensions: vec![TensorDimension { size: 3 }] });
        assert_eq!(scalar(Tensor { shape, ..float }, ""), None);
    }

    #[test]
    fn tensors_of_the_image_and_audio_plugins_are_media() {
        let is_media = |plugin: &'static str| {
            let metadata =
                Some(SummaryMetadata { plugin: Some(PluginData { name: plugin.into() }) });
            SummaryValue { metadata, ..Default::default() }.is_media()
        };
        assert_eq!(["images", "audio", "text", ""].map(is_media), [true, true, false, false]);
    }

    #[test]
    fn floats_keep_their_decimal_value() {
        assert_eq!([0.9, 1e-5, 134_217_744.0].map(widen), [0.9, 1e-5, 134_217_744.0]);
        assert!(widen(f32::NAN).is_nan());
        assert_eq!(widen(f32::NEG_INFINITY), f64::NEG_INFINITY);
    }

    #[test]
    fn directory_is_part_of_the_name_only_for_splits_and_scalar_groups() {
        for (directory, is_nested, tag, name) in [
            ("work/runs/Dec28_host", false, "train/loss", "train/loss"),
            ("work/runs/lr_0.01", false, "lr", "lr"),
            ("work/logs/validation", false, "epoch_loss", "validation/epoch_loss"),
            ("work/logs/train", false, "train/loss", "train/loss"),
            ("work/model/eval", true, "loss", "eval/loss"),
            ("work/runs/a/data_loss_val", true, "data/loss", "data/loss/val"),
            ("work/runs/a/data/loss/val", true, "data/loss", "data/loss/val"),
            ("work/runs/a/1766.5", true, "hparam/accuracy", "hparam/accuracy"),
        ] {
            assert_eq!(metric_name(directory, is_nested, tag), name);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(24), ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_summary_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let summary = Some(Summary { values: vec![bytes.into()] });
            let _ = Event { summary, ..Event::default() }.for_each_scalar(|_, _| ());
        }

        #[test]
        fn widening_loses_nothing(value in any::<f32>()) {
            prop_assert!(widen(value) as f32 == value || value.is_nan());
        }
    }
}
