//! The GPUs of a host that its owner gives to Runyard.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The GPUs to offer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GpuSelection {
    #[default]
    All,
    /// Each name is an index of `nvidia-smi`, or a UUID or its unique prefix.
    Only(Vec<String>),
}

impl GpuSelection {
    /// Reads a value of `CUDA_VISIBLE_DEVICES`. As in CUDA, the list ends before a malformed entry
    /// such as `-1`.
    pub fn from_visible_devices(text: &str) -> Self {
        let valid = || entries(text).take_while(|name| is_gpu_name(name)).collect();
        text.parse().unwrap_or_else(|_| Self::Only(valid()))
    }
}

impl FromStr for GpuSelection {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "all" => Ok(Self::All),
            "none" => Ok(Self::Only(Vec::new())),
            _ if entries(text).all(|name| is_gpu_name(&name)) => {
                Ok(Self::Only(entries(text).collect()))
            }
            _ => {
                Err("expected `all`, `none`, or indexes or UUIDs from `nvidia-smi -L`, such as 2,3")
            }
        }
    }
}

impl fmt::Display for GpuSelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Only(names) if names.is_empty() => f.write_str("none"),
            Self::Only(names) => f.write_str(&names.join(",")),
        }
    }
}

fn entries(text: &str) -> impl Iterator<Item = String> {
    text.split(',').map(|name| name.trim().to_owned())
}

fn is_gpu_name(name: &str) -> bool {
    name.parse::<u32>().is_ok() || name.starts_with("GPU-") || name.starts_with("MIG-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_entry_is_an_error_in_the_flag_and_ends_the_variable() {
        for (text, selected, is_valid) in [
            ("all", "all", true),
            ("2, GPU-ab,MIG-c", "2,GPU-ab,MIG-c", true),
            ("", "none", false),
            ("NoDevFiles", "none", false),
            ("0,2,-1,1", "0,2", false),
        ] {
            assert_eq!(GpuSelection::from_visible_devices(text).to_string(), selected);
            assert_eq!(text.parse::<GpuSelection>().is_ok(), is_valid, "{text}");
        }
    }
}
