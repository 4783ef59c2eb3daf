//! Converts the values of options that need no parser of their own to the types of their fields.

use crate::{Declaration, Preset};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A value that the parser has checked against its option's [`crate::Kind`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// An integer, or a boolean as 0 or 1.
    Number(u64),
    /// A string or a keyword.
    Text(String),
    /// A list.
    List(Vec<Self>),
}

/// A function that stores a value in its field, or returns the fault of the value.
pub type Setter<'a> = &'a mut dyn FnMut(Value) -> Result<(), String>;

/// The type of a field in `values!`.
pub(crate) trait Field: Sized {
    /// The largest integer that the type can hold.
    const MAX: u64 = u64::MAX;

    fn of(value: Value) -> Result<Self, String>;
}

/// Returns the value that `parse` sets, or else the option's default.
pub(crate) fn read<T: Field + Default>(
    option: &Declaration,
    parse: &impl Fn(&Declaration, Setter<'_>),
) -> T {
    let default = match option.default {
        Preset::Word(word) => Some(Value::Text(word.to_owned())),
        other => other.number().map(Value::Number),
    };
    let mut field = default.and_then(|it| T::of(it).ok()).unwrap_or_default();
    parse(option, &mut |value| T::of(value).map(|it| field = it));
    field
}

impl Field for bool {
    const MAX: u64 = 1;

    fn of(value: Value) -> Result<Self, String> {
        Ok(value == Value::Number(1))
    }
}

impl<T: Field> Field for Option<T> {
    const MAX: u64 = T::MAX;

    fn of(value: Value) -> Result<Self, String> {
        T::of(value).map(Some)
    }
}

impl<T: Field> Field for Vec<T> {
    const MAX: u64 = T::MAX;

    fn of(value: Value) -> Result<Self, String> {
        match value {
            Value::List(items) => items.into_iter().map(T::of).collect(),
            one => Ok(vec![T::of(one)?]),
        }
    }
}

macro_rules! integers {
    ($($type:ty),+) => {$(
        impl Field for $type {
            const MAX: u64 = Self::MAX as u64;

            fn of(value: Value) -> Result<Self, String> {
                let Value::Number(number) = value else { return Err("must be an integer".into()) };
                Ok(number as Self)
            }
        }
    )+};
}

integers!(u8, u16, u32, u64);

macro_rules! texts {
    ($($type:ty: $form:literal,)+) => {$(
        impl Field for $type {
            fn of(value: Value) -> Result<Self, String> {
                let Value::Text(text) = value else { return Err(concat!("must be ", $form).into()) };
                text.parse().map_err(|_| format!("{text:?} is not {}", $form))
            }
        }
    )+};
}

texts! {
    String: "a string",
    IpAddr: "an IP address",
    Ipv4Addr: "an IPv4 address",
    Ipv6Addr: "an IPv6 address",
    IpNet: "a prefix, such as 10.0.0.0/8",
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::{connection, pool};

    #[test]
    fn keyword_has_its_default_and_a_list_of_addresses_names_its_faulty_item() {
        assert_eq!(read::<String>(connection::START, &|_, _| {}), "never");
        let list = |last: &str| Value::List(["::1", last].map(|it| Value::Text(it.into())).into());
        let servers: Vec<IpAddr> = read(pool::DNS, &|_, set| {
            assert_eq!(set(list("10.0.0.1")), Ok(()));
            assert_eq!(set(list("ten")).unwrap_err(), "\"ten\" is not an IP address");
        });
        assert_eq!(servers, [Ipv6Addr::LOCALHOST.into(), IpAddr::from([10, 0, 0, 1])]);
    }
}
