//! The macro that converts a state to and from its name.

/// Defines an enum whose variants each have a name. A string can be compared with it directly.
macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        pub enum $state:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $name:literal,)+
        }
    ) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        $(#[$attribute])*
        pub enum $state {
            $($(#[$variant_attribute])* $variant,)+
        }

        impl $state {
            /// The names of all variants, in their order.
            pub const NAMES: &[&str] = &[$($name),+];

            /// Returns the name that is transmitted and shown to users.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns the variant called `name`, or `None` if this release knows no such name.
            pub fn parse(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }

        impl From<$state> for String {
            fn from(state: $state) -> Self {
                state.as_str().to_owned()
            }
        }

        impl PartialEq<$state> for String {
            fn eq(&self, state: &$state) -> bool {
                self == state.as_str()
            }
        }
    };
}

pub(super) use named_enum;
