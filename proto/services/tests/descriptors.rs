//! Checks that version 1 packages stay backward compatible: a released field, method or enum value
//! keeps its number, type and name.
//!
//! `released/VERSION.binpb` holds the descriptors of each release, and never changes. Add the file
//! of a new release at its commit, with `RUNYARD_UPDATE_DESCRIPTORS=1 cargo test -p runyard-proto`.

use std::path::PathBuf;

use prost_reflect::{DescriptorPool, FieldDescriptor};

fn released_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("released")
}

fn form(field: &FieldDescriptor) -> String {
    format!("{} {:?} {:?}", field.name(), field.cardinality(), field.kind())
}

/// Lists the definitions in `before` that are missing or changed in `now`.
fn broken(before: &DescriptorPool, now: &DescriptorPool) -> Vec<String> {
    let mut found = Vec::new();
    for message in before.all_messages() {
        let Some(current) = now.get_message_by_name(message.full_name()) else {
            found.push(format!("message {} is gone", message.full_name()));
            continue;
        };
        for field in message.fields() {
            match current.get_field(field.number()) {
                None => found.push(format!("{} is gone", field.full_name())),
                Some(same) if form(&same) != form(&field) => {
                    found.push(format!(
                        "{} was {}, is {}",
                        field.full_name(),
                        form(&field),
                        form(&same)
                    ));
                }
                Some(_) => {}
            }
        }
    }
    for value in before.all_enums().flat_map(|e| e.values().collect::<Vec<_>>()) {
        let same = now
            .get_enum_by_name(value.parent_enum().full_name())
            .and_then(|e| e.get_value(value.number()))
            .is_some_and(|current| current.name() == value.name());
        if !same {
            found.push(format!("enum value {} changed", value.full_name()));
        }
    }
    for method in before.services().flat_map(|s| s.methods().collect::<Vec<_>>()) {
        let same = now
            .get_service_by_name(method.parent_service().full_name())
            .and_then(|service| service.methods().find(|own| own.name() == method.name()))
            .is_some_and(|own| {
                own.input().full_name() == method.input().full_name()
                    && own.output().full_name() == method.output().full_name()
                    && own.is_client_streaming() == method.is_client_streaming()
                    && own.is_server_streaming() == method.is_server_streaming()
            });
        if !same {
            found.push(format!("method {} changed", method.full_name()));
        }
    }
    found
}

#[test]
fn v1_proto_schema_has_no_breaking_changes() {
    let now = DescriptorPool::decode(runyard_proto::descriptor_set()).expect("descriptors");
    if std::env::var_os("RUNYARD_UPDATE_DESCRIPTORS").is_some() {
        let path = released_dir().join(concat!(env!("CARGO_PKG_VERSION"), ".binpb"));
        assert!(!path.exists(), "{} is already recorded", path.display());
        std::fs::write(path, runyard_proto::descriptor_set()).expect("written");
    }

    let entries = std::fs::read_dir(released_dir()).expect("the folder of releases");
    let paths: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        let name = format!("{version}.binpb");
        assert!(paths.iter().any(|path| path.ends_with(&name)), "{name} is missing");
    }

    for path in paths {
        let bytes = std::fs::read(&path).expect("a readable file");
        let released = DescriptorPool::decode(bytes.as_slice()).expect("descriptors");
        assert_eq!(broken(&released, &now), Vec::<String>::new(), "{}", path.display());
    }
}

#[test]
fn proto_compatibility_check_detects_removals() {
    let now = DescriptorPool::decode(runyard_proto::descriptor_set()).expect("descriptors");
    assert_eq!(broken(&DescriptorPool::new(), &now), Vec::<String>::new());
    assert!(!broken(&now, &DescriptorPool::new()).is_empty());
}
