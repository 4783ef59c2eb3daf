//! A macro for enums whose variants each have a named counter, such as drop reasons and metrics.

/// Declares an enum of counter names. Each row has the form `Variant, "name", "Description.";`.
///
/// The name appears in counters, metrics, traces and JSON, so it must never change. The description
/// appears in the manual and is the variant's documentation. Discriminants are consecutive, so a
/// variant can index an array of counters. If the counters are shared with other processes, add new
/// rows at the end.
#[macro_export]
macro_rules! counter_enum {
    (
        $(#[$attribute:meta])*
        pub enum $Thing:ident {
            $($variant:ident, $name:literal, $description:literal;)+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $Thing {
            $(#[doc = $description] $variant,)+
        }

        impl $Thing {
            /// All counters of this enum, in discriminant order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// Returns the counter's name as used in metrics, traces and JSON.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns the counter's one-sentence description used in the manual.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self {
                    $(Self::$variant => $description,)+
                }
            }
        }
    };
}
