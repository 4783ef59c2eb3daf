//! The macros that declare sections and options.

/// Declares a module with a constant for each option, and `SECTION`, which lists them all.
///
/// The fields are those of [`crate::Section`] and [`crate::Declaration`], so the compiler reports a
/// missing one. The doc comments are the descriptions in the reference page.
macro_rules! section {
    (
        $(#[doc = $introduction:literal])+
        $module:ident => name: $section:literal, $($property:ident: $setting:expr),+;
        $($(#[doc = $text:literal])+ $id:ident => name: $name:literal, $($field:ident: $value:expr),+;)+
    ) => {
        $(#[doc = $introduction])+
        pub mod $module {
            #[allow(unused_imports, reason = "not every section uses every enum")]
            use crate::{Access::*, Change::*, Content::*, Kind::*, Preset::*};
            use crate::{Alias, Declaration, Omission::*, Scope::*, Section};

            /// The section, with all its options.
            pub static SECTION: &Section = &Section {
                name: $section,
                alias: Alias::of_declared("", $section),
                description: concat!($($introduction),+).trim_ascii(),
                options: &[$($id),+],
                $($property: $setting),+
            };
            $(
                $(#[doc = $text])+
                pub static $id: &Declaration = &Declaration {
                    name: $name,
                    alias: Alias::of_declared($section, $name),
                    description: concat!($($text),+).trim_ascii(),
                    $($field: $value),+
                };
            )+
        }
    };
}

/// Declares a struct with a field for each of the given options. Each type is a `Field`.
macro_rules! values {
    ($(#[$meta:meta])* pub struct $name:ident { $($field:ident: $type:ty = $option:path,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            $(
                #[doc = concat!("The value of the option `", stringify!($field), "`.")]
                pub $field: $type,
            )+
        }

        // The field must be able to hold every value that the declaration allows.
        $(const _: () = assert!($option.range().1 <= <$type as crate::value::Field>::MAX);)+

        impl $name {
            /// Lets `parse` set each option that is written. The others have their defaults.
            pub fn read(parse: impl Fn(&crate::Declaration, crate::Setter<'_>)) -> Self {
                Self { $($field: crate::value::read($option, &parse)),+ }
            }

            /// Returns the options that do not have their default values.
            pub fn in_use(&self) -> impl Iterator<Item = &'static crate::Declaration> {
                let default = Self::default();
                [$((self.$field != default.$field).then_some($option)),+].into_iter().flatten()
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::read(|_, _| {})
            }
        }
    };
}
