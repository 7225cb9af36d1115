//! Matches GPU model names by whole words.

/// Returns whether the words of `pattern` occur in the device name `name`, in order. Others may lie
/// between them, so that `A100-80GB` matches `NVIDIA A100-SXM4-80GB`.
///
/// A MIG instance is named after its GPU but is only a part of it, so it matches only if `pattern`
/// has the word `MIG` or the instance's size, such as the `3g` of `3g.40gb`. Its memory does not count,
/// because `A100-40GB` names a whole GPU.
pub(crate) fn matches_words(pattern: &str, name: &str) -> bool {
    let pattern = words(pattern);
    let name = words(name);

    let mut remaining = name.iter();
    let has_all_words = pattern.iter().all(|word| remaining.any(|name_word| name_word == word));

    let instance_words = name.iter().position(|word| word == "mig").map(|index| &name[index..]);
    let names_instance = instance_words.is_none_or(|words| {
        words.iter().any(|word| !word.ends_with("gb") && pattern.contains(word))
    });

    !pattern.is_empty() && has_all_words && names_instance
}

fn words(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use crate::GpuRequest;

    #[test]
    fn version_2_matches_whole_words_and_version_1_substrings() {
        const INSTANCE: &str = "NVIDIA H100 80GB HBM3 MIG 3g.40gb";
        for (wanted, name, by_words, by_substring) in [
            ("A10", "NVIDIA A100-SXM4-80GB", false, true),
            ("A10", "NVIDIA A10", true, true),
            ("L4", "NVIDIA L40S", false, true),
            ("H20", "NVIDIA H200", false, true),
            ("a100", "NVIDIA A100-SXM4-80GB", true, true),
            ("A100-80GB", "NVIDIA A100-SXM4-80GB", true, false),
            ("A100-40GB", "NVIDIA A100-SXM4-80GB", false, false),
            ("RTX 4090", "NVIDIA GeForce RTX 4090", true, true),
            ("4090", "NVIDIA GeForce RTX 4090", true, true),
            ("H100", INSTANCE, false, true),
            ("A100-40GB", "NVIDIA A100-SXM4-80GB MIG 3g.40gb", false, false),
            ("H100 MIG", INSTANCE, true, false),
            ("3g.40gb", INSTANCE, true, true),
            (INSTANCE, INSTANCE, true, true),
            ("H100 MIG", "NVIDIA H100 80GB HBM3", false, false),
        ] {
            let accepts = |whole_words| {
                let models = vec![wanted.to_owned()];
                GpuRequest { models, whole_words, ..GpuRequest::default() }.accepts_model(name)
            };
            assert_eq!(
                (accepts(true), accepts(false)),
                (by_words, by_substring),
                "{wanted} {name}"
            );
        }
    }
}
