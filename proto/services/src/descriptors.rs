//! Finds the descriptors of messages and services.
//!
//! Decoding all of them takes longer than the rest of a CLI call, so each `.proto` file is decoded
//! when one of its types is first used.

use std::sync::OnceLock;

use prost_reflect::{DescriptorPool, MessageDescriptor, ServiceDescriptor};

include!("../generated/files.rs");

struct ProtoFile {
    package: &'static str,
    /// The top-level messages and the services.
    names: &'static [&'static str],
    /// The `FileDescriptorSet` of the file and its imports.
    encoded: &'static [u8],
    pool: OnceLock<DescriptorPool>,
}

impl ProtoFile {
    const fn new(
        package: &'static str,
        names: &'static [&'static str],
        encoded: &'static [u8],
    ) -> Self {
        Self { package, names, encoded, pool: OnceLock::new() }
    }

    fn defines(&self, full_name: &str) -> bool {
        let name = full_name.trim_start_matches('.').strip_prefix(self.package);
        let top_level = name.and_then(|name| name.split('.').nth(1));
        top_level.is_some_and(|name| self.names.contains(&name))
    }
}

/// Returns the encoded `FileDescriptorSet` of all packages.
pub fn descriptor_set() -> &'static [u8] {
    include_bytes!("../generated/descriptors.bin")
}

pub(crate) fn find_message(full_name: &str) -> Option<MessageDescriptor> {
    pool_with(full_name)?.get_message_by_name(full_name)
}

pub(crate) fn find_service(full_name: &str) -> Option<ServiceDescriptor> {
    pool_with(full_name)?.get_service_by_name(full_name)
}

fn pool_with(full_name: &str) -> Option<&'static DescriptorPool> {
    let file = FILES.iter().find(|file| file.defines(full_name))?;
    Some(file.pool.get_or_init(|| {
        DescriptorPool::decode(file.encoded).expect("the build script compiled these descriptors")
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_and_service_is_found_with_all_its_fields_and_methods() {
        let all = DescriptorPool::decode(descriptor_set()).expect("descriptors");
        for message in all.all_messages() {
            let found = find_message(message.full_name());
            assert_eq!(
                found.as_ref().map(MessageDescriptor::descriptor_proto),
                Some(message.descriptor_proto())
            );
        }
        for service in all.services() {
            let found = find_service(service.full_name());
            assert_eq!(
                found.as_ref().map(ServiceDescriptor::service_descriptor_proto),
                Some(service.service_descriptor_proto())
            );
        }
    }
}
