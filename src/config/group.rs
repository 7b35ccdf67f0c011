//! The [`group!`] macro, which declares a configuration section.
//!
//! Each entry gives a key's description, field, parser and default. The macro derives the struct,
//! the list of known keys, parsing, serialization and the key's row in docs/reference/configuration.md:
//!
//! ```text
//! /// Time limit for one election round.
//! election_timeout: Duration = short_duration(ms(50)..=HOUR), or seconds(30);
//! ```
//!
//! - `short_duration` is a method of [`Section`](super::section::Section). The key's name is passed
//!   as its first argument.
//! - `or` gives the default. Without it, the type's [`Default`] is used.
//! - `to_value FUNCTION` overrides the type's [`ToValue`](super::yaml::ToValue) serialization.
//! - A trailing string describes the default in the manual, for defaults that depend on other keys.
//! - `field as "key"` gives the key a name that differs from the field's.
//!
//! Defaults that depend on other keys are applied after parsing, as in
//! `ElectionConfig::derive_timings`.

use serde_json::Value;

use super::yaml::inline;

/// The documentation of one key.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) doc: &'static [&'static str],
    /// Formats the default as a Markdown table cell.
    pub(super) default: fn() -> String,
}

/// Formats a default as a Markdown table cell: its description if there is one, otherwise its YAML
/// value.
pub(super) fn default_cell<T>(
    default: T,
    write: fn(&T) -> Option<Value>,
    description: &[&str],
) -> String {
    match (description, write(&default)) {
        ([description, ..], _) => (*description).to_owned(),
        ([], Some(value)) => format!("`{}`", inline(&value)),
        ([], None) => "none".to_owned(),
    }
}

/// Expands to its first argument, which implements optional macro arguments with a fallback.
macro_rules! first {
    ($first:expr $(, $more:expr)*) => {
        $first
    };
}

/// Declares a section. The fields after `with` do not correspond to a single key, and are passed to
/// `defaults`. Those after a semicolon start with their `Default` value instead.
macro_rules! group {
    (
        $(#[$attr:meta])*
        pub struct $Group:ident = $group:literal
        $(with $($(#[$field_attr:meta])* $more:ident: $More:ty),+)?
        $(; $($(#[$unset_attr:meta])* $unset:ident: $Unset:ty),+)?
        {
            $(
                $(#[doc = $doc:literal])+
                $field:ident $(as $key:literal)?: $Type:ty
                    = $read:ident($($arg:expr),*)
                    $(, or $default:expr)?
                    $(, to_value $write:expr)?
                    $(, $description:literal)?;
            )*
        }
    ) => {
        $(#[$attr])*
        pub struct $Group {
            $($($(#[$field_attr])* pub $more: $More,)+)?
            $($($(#[$unset_attr])* pub $unset: $Unset,)+)?
            $($(#[doc = $doc])+ pub $field: $Type,)*
        }

        const _: () = {
            use $crate::config::group::{Key, default_cell, first};
            use $crate::config::section::Section;
            use $crate::config::yaml::{ToValue, collect_present};
            use serde_json::{Map, Value};

            impl $Group {
                pub(in $crate::config) const GROUP: (&str, &[Key]) = ($group, &[$(Key {
                    name: first!($($key,)? stringify!($field)),
                    doc: &[$($doc),+],
                    default: || default_cell::<$Type>(
                        first!($($default,)? Default::default()),
                        first!($($write,)? ToValue::to_value),
                        &[$($description)?],
                    ),
                }),*]);

                /// Returns the section with every key at its default.
                pub(in $crate::config) fn defaults($($($more: $More),+)?) -> Self {
                    Self {
                        $($($more,)+)?
                        $($($unset: Default::default(),)+)?
                        $($field: first!($($default,)? Default::default()),)*
                    }
                }

                /// Overrides fields with the values in `section`, and reports unknown keys. The
                /// returned section records which keys were set.
                pub(in $crate::config) fn read<'a>(
                    mut self,
                    mut section: Section<'a>
                ) -> (Self, Section<'a>) {
                    $(if let Some(value) =
                        section.$read(first!($($key,)? stringify!($field)) $(, $arg)*)
                    {
                        self.$field = value.into();
                    })*
                    section.finish($group);
                    (self, section)
                }

                /// Serializes the section's keys.
                pub(in $crate::config) fn keys(&self) -> Map<String, Value> {
                    collect_present([$((
                        first!($($key,)? stringify!($field)),
                        first!($($write,)? ToValue::to_value)(&self.$field),
                    )),*])
                }
            }
        };
    };
}

pub(super) use {first, group};
