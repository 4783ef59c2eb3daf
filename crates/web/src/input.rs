//! Parses the parts of a request, and checks them against the schemas that the description shows.

use crate::limits::DEPTH_MAX;
use crate::reply::{Error, Result};
use holdfast_api::quoted;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A request that fits its route's schemas.
#[derive(Default)]
pub(crate) struct Input {
    /// The value of `{name}` in the path.
    pub(crate) name: String,
    pub(crate) query: Value,
    pub(crate) body: Value,
    pub(crate) if_match: Option<String>,
    pub(crate) if_none_match: Option<String>,
}

/// Returns the text of a field, which is empty if the field is absent.
pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub(crate) fn percent_decode(text: &str) -> Result<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| Error::invalid("", "the URL is not valid UTF-8"))?.into_owned())
}

/// Parses a query string. An unknown parameter is an error, since it may be a misspelt `dry_run`.
pub(crate) fn query(text: &str, schema: &Value) -> Result<Value> {
    let mut all = Map::new();
    for pair in text.replace('+', " ").split('&').filter(|it| !it.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, "true"));
        let (name, value) = (percent_decode(name)?, percent_decode(value)?);
        // Python writes `True`.
        let flag = value.to_ascii_lowercase().parse().ok();
        let flag = flag.filter(|_| schema["properties"][&name]["type"] == "boolean");
        if all.insert(name.clone(), flag.map_or(Value::String(value), Value::Bool)).is_some() {
            return Err(Error::invalid(&name, &format!("{name} is given twice")));
        }
    }
    checked(all.into(), schema)
}

/// Parses a JSON body. An empty body counts as an empty object.
pub(crate) fn body(bytes: &[u8], schema: &Value) -> Result<Value> {
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Err(Error::invalid("", "the body is UTF-16, but must be UTF-8"));
    }
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let mut parser =
        serde_json::Deserializer::from_slice(if bytes.is_empty() { b"{}" } else { bytes });
    let value =
        Strict { depth: 0 }.deserialize(&mut parser).and_then(|it| parser.end().map(|()| it));
    checked(value.map_err(|it| Error::invalid("", &format!("invalid JSON: {it}")))?, schema)
}

/// Checks an object's fields. A message never quotes a value, which may be a secret.
pub(crate) fn checked(value: Value, schema: &Value) -> Result<Value> {
    let fields =
        value.as_object().ok_or_else(|| Error::invalid("", "the body must be a JSON object"))?;
    for (name, value) in fields {
        let fault = match schema["properties"].get(name) {
            None if schema["additionalProperties"] == false => {
                format!("{} is not accepted here", quoted(&name))
            }
            Some(schema) if !fits(value, schema) => format!("{name} must be {}", expected(schema)),
            _ => continue,
        };
        return Err(Error::invalid(name, &fault));
    }
    let mut required = schema["required"].as_array().into_iter().flatten().map(text);
    match required.find(|name| !fields.contains_key(name)) {
        Some(name) => Err(Error::invalid(&name, &format!("{name} is required"))),
        None => Ok(value),
    }
}

/// Checks a value against the keywords that the schemas of requests use.
pub(crate) fn fits(value: &Value, schema: &Value) -> bool {
    if let Some(choices) = schema["anyOf"].as_array() {
        return choices.iter().any(|it| fits(value, it));
    }
    if let Some(values) = schema["enum"].as_array() {
        return values.contains(value);
    }
    match (schema["type"].as_str(), value) {
        (Some("integer"), Value::Number(number)) => number.as_u64().is_some_and(|number| {
            schema["minimum"].as_u64().is_none_or(|least| number >= least)
                && schema["maximum"].as_u64().is_none_or(|most| number <= most)
        }),
        (Some("array"), Value::Array(items)) => items.iter().all(|it| fits(it, &schema["items"])),
        (Some("string"), Value::String(text)) => !text.is_empty() || schema["minLength"].is_null(),
        (Some("boolean"), Value::Bool(_))
        | (Some("object"), Value::Object(_))
        | (Some("null"), Value::Null)
        | (None, _) => true,
        _ => false,
    }
}

fn expected(schema: &Value) -> String {
    if let Some(choices) = schema["anyOf"].as_array() {
        return choices.iter().map(expected).collect::<Vec<_>>().join(" or ");
    }
    if let Some(values) = schema["enum"].as_array() {
        return values.iter().map(Value::to_string).collect::<Vec<_>>().join(" or ");
    }
    match schema["type"].as_str() {
        Some("integer") => {
            format!("an integer from {} to {}", schema["minimum"], schema["maximum"])
        }
        Some("array") => format!("an array in which each item is {}", expected(&schema["items"])),
        Some("null") => "null".to_owned(),
        Some("object") => "an object".to_owned(),
        Some("string") if schema["minLength"] == 1 => "a string that is not empty".to_owned(),
        other => format!("a {}", other.unwrap_or("value")),
    }
}

/// A reader of JSON values that limits their depth. It refuses a repeated key, which could
/// otherwise discard access rules unnoticed.
#[derive(Clone, Copy)]
struct Strict {
    depth: usize,
}

type Parsed<E> = std::result::Result<Value, E>;

impl Strict {
    fn deeper<E: de::Error>(self) -> std::result::Result<Self, E> {
        if self.depth == DEPTH_MAX {
            return Err(E::custom(format!("the nesting exceeds the limit of {DEPTH_MAX} levels")));
        }
        Ok(Self { depth: self.depth + 1 })
    }
}

impl<'de> DeserializeSeed<'de> for Strict {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, parser: D) -> Parsed<D::Error> {
        parser.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty),+) => {
        $(fn $method<E>(self, value: $type) -> Parsed<E> { Ok(value.into()) })+
    };
}

impl<'de> Visitor<'de> for Strict {
    type Value = Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a JSON value")
    }

    scalars!(visit_bool: bool, visit_u64: u64, visit_i64: i64, visit_str: &str);

    fn visit_f64<E>(self, value: f64) -> Parsed<E> {
        // JSON Schema counts 5.0 as an integer.
        let is_whole = value.fract() == 0.0 && (0.0..u64::MAX as f64).contains(&value);
        Ok(if is_whole { (value as u64).into() } else { value.into() })
    }

    fn visit_unit<E>(self) -> Parsed<E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Parsed<A::Error> {
        let inner = self.deeper::<A::Error>()?;
        std::iter::from_fn(|| items.next_element_seed(inner).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Parsed<A::Error> {
        let (inner, mut all) = (self.deeper::<A::Error>()?, Map::new());
        while let Some(name) = fields.next_key::<String>()? {
            if all.contains_key(&name) {
                return Err(de::Error::custom(format!("{} is given twice", quoted(&name))));
            }
            all.insert(name, fields.next_value_seed(inner)?);
        }
        Ok(all.into())
    }
}
