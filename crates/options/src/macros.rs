//! The macros that declare sections and options.

/// Declares a module with a constant for each option, and `SECTION`, which lists them all.
///
/// The fields are those of [`crate::Section`] and [`crate::Declaration`], so the compiler reports a
/// missing one. The doc comments are the descriptions in the reference page.
macro_rules! section {
    (
        $(#[doc = $introduction:literal])+
        $module:ident => $($property:ident: $setting:expr),+;
        $($(#[doc = $text:literal])+ $id:ident => $($field:ident: $value:expr),+;)+
    ) => {
        $(#[doc = $introduction])+
        pub mod $module {
            #[allow(unused_imports, reason = "not every section has aliases")]
            use crate::{Access::*, Alias::*, Change::*, Content::*, Kind::*, Level::*, Preset::*};
            use crate::{Declaration, Scope::*, Section};

            /// The section, with all its options.
            pub static SECTION: &Section = &Section {
                description: concat!($($introduction),+).trim_ascii(),
                options: &[$($id),+],
                $($property: $setting),+
            };
            $(
                $(#[doc = $text])+
                pub static $id: &Declaration = &Declaration {
                    description: concat!($($text),+).trim_ascii(),
                    $($field: $value),+
                };
            )+
        }
    };
}

/// Declares a struct with a field for each of the given boolean and integer options.
macro_rules! values {
    ($(#[$meta:meta])* pub struct $name:ident { $($field:ident: $type:ty = $option:path,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name {
            $(
                #[doc = concat!("The value of the option `", stringify!($field), "`.")]
                pub $field: $type,
            )+
        }

        // The field must be able to hold every value that the declaration allows.
        $(const _: () = assert!($option.range().1 <= <$type as crate::macros::Scalar>::MAX);)+

        impl $name {
            /// Takes each option from `written`, in which `true` is 1, or else from its default.
            pub fn read(written: impl Fn(&'static crate::Declaration) -> Option<u64>) -> Self {
                use crate::macros::Scalar;
                Self { $($field: Scalar::of(written($option).or($option.default.number()))),+ }
            }

            /// Returns the options that do not have their default values.
            pub fn in_use(self) -> impl Iterator<Item = &'static crate::Declaration> {
                let default = Self::default();
                [$((self.$field != default.$field).then_some($option)),+].into_iter().flatten()
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::read(|_| None)
            }
        }
    };
}

/// The type of a field in `values!`.
pub(crate) trait Scalar {
    const MAX: u64;

    fn of(number: Option<u64>) -> Self;
}

impl Scalar for bool {
    const MAX: u64 = 1;

    fn of(number: Option<u64>) -> Self {
        number == Some(1)
    }
}

impl<T: Scalar> Scalar for Option<T> {
    const MAX: u64 = T::MAX;

    fn of(number: Option<u64>) -> Self {
        number.map(|_| T::of(number))
    }
}

macro_rules! integers {
    ($($type:ty),+) => {$(
        impl Scalar for $type {
            const MAX: u64 = Self::MAX as u64;

            fn of(number: Option<u64>) -> Self {
                number.unwrap_or(0) as Self
            }
        }
    )+};
}

integers!(u8, u16, u32);
