//! Checks the `.proto` files against the Rust types that derive their encoding with prost.
//!
//! Every crate, and `appliance/`, is compared with the `.proto` files in its directory. A message
//! that no other message contains is paired with the Rust type of the same name, which may have
//! the suffix `Wire`. All other types are paired by following the tags from there, as a decoder
//! does. Names are not encoded, so they may differ, but a field name that both sides use must have
//! the same tag on both.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

use holdfast_cluster::{Command, Incarnation, MemberId, State, TargetId, level};
use holdfast_packet::Nanos;
use holdfast_replica::{Config, Output, Recovered, Replica, Timing};
use protox::prost_reflect::{
    DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use syn::visit::Visit;

/// The name of the only protobuf message without a Rust type. The code adds its fields to a message
/// of raft-rs.
const RAFT_EXTENSIONS: &str = "holdfast.replica.RaftExtensions";

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the files below `directory` that have this extension and do not belong to tests.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.file_stem().is_some_and(|stem| stem.to_string_lossy().ends_with("tests")) {
            continue;
        }
        found.extend(files(&path, extension));
        if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found
}

/// Compiles the `.proto` files below `directory`.
fn compile(directory: &Path) -> DescriptorPool {
    let mut compiler = protox::Compiler::new([directory]).expect("the directory exists");
    for file in files(directory, "proto") {
        if let Err(error) = compiler.open_file(&file) {
            panic!("{error:?}");
        }
    }
    compiler.descriptor_pool()
}

/// A field of a Rust struct, or a variant of a Rust enum, in the form that is compared with a
/// `.proto` file.
#[derive(Clone, Default)]
struct Field {
    /// The name of the Rust field or variant, in snake case.
    name: String,
    /// The field's label and type as in a `.proto` file, but with `message` or `enum` in place of a
    /// type's name.
    shape: String,
    /// The name of the protobuf message, enum or oneof type that the Rust field holds.
    holds: Option<String>,
    /// The field's protobuf tag, or the `tags` list of a oneof, or the value of an enum's variant.
    tags: Vec<i64>,
}

impl Field {
    fn parse(name: &syn::Ident, attributes: &[syn::Attribute], ty: Option<&syn::Type>) -> Self {
        let mut field = Self { name: snake_case(&name.to_string()), ..Self::default() };
        let mut label = String::new();
        for attribute in attributes.iter().filter(|it| it.path().is_ident("prost")) {
            let parsed = attribute.parse_nested_meta(|meta| {
                let word = meta.path.require_ident()?.to_string();
                let value = match meta.value() {
                    Ok(value) => value.parse::<syn::LitStr>()?.value(),
                    Err(_) => String::new(),
                };
                let last_segment = value.rsplit("::").next().map(str::to_owned);
                match word.as_str() {
                    "boxed" => {}
                    "optional" | "repeated" => label = word + " ",
                    "tag" | "tags" => {
                        let tags = value.split(',').map(|tag| tag.trim().parse().expect("a tag"));
                        field.tags = tags.collect();
                    }
                    "btree_map" | "map" => field.shape = format!("map<{value}>"),
                    "enumeration" => (field.shape, field.holds) = ("enum".into(), last_segment),
                    "oneof" => (field.shape, field.holds) = (word, last_segment),
                    "message" => (field.shape, field.holds) = (word, ty.and_then(innermost_name)),
                    // A word that this test does not know matches no schema.
                    _ => field.shape += &word,
                }
                Ok(())
            });
            parsed.unwrap_or_else(|error| panic!("the prost attribute of {name}: {error}"));
        }
        // A schema does not mark messages as optional, because they always are.
        if field.shape != "message" || label != "optional " {
            field.shape.insert_str(0, &label);
        }
        field
    }

    /// Returns the line that a `.proto` file needs for this Rust field.
    fn schema_line(&self, tag: i64) -> String {
        let held = self.holds.as_deref().unwrap_or("Empty");
        let shape = self.shape.replace("message", held).replace("enum", held);
        format!("`{shape} {} = {tag};`", self.name)
    }
}

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.trim_start_matches("r#").chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

/// Returns the name of the innermost type of a Rust type: `T` for `Option<Box<T>>`, and `None` for
/// `()`.
fn innermost_name(ty: &syn::Type) -> Option<String> {
    let syn::Type::Path(path) = ty else { return None };
    let last = path.path.segments.last()?;
    match &last.arguments {
        syn::PathArguments::AngleBracketed(generics) => match generics.args.first()? {
            syn::GenericArgument::Type(inner) => innermost_name(inner),
            _ => None,
        },
        _ => Some(last.ident.to_string()),
    }
}

/// Returns the label and type of a field in a `.proto` file, in the form that is compared with the
/// Rust field.
fn shape_of(field: &FieldDescriptor) -> String {
    let name = |kind: Kind| match kind {
        Kind::Message(_) => "message".to_owned(),
        Kind::Enum(_) => "enum".to_owned(),
        scalar => format!("{scalar:?}"),
    };
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
            format!("map<{}, {}>", name(key.kind()), name(value.kind()))
        }
        kind if field.is_list() => format!("repeated {}", name(kind)),
        Kind::Message(_) => "message".to_owned(),
        kind if field.field_descriptor_proto().proto3_optional() => {
            format!("optional {}", name(kind))
        }
        kind => name(kind),
    }
}

/// The fields of each Rust type that derives `Message`, `Oneof` or `Enumeration`, by type name.
#[derive(Default)]
struct RustTypes(BTreeMap<String, Vec<Field>>);

impl RustTypes {
    fn below(directory: &Path) -> Self {
        let mut types = Self::default();
        for file in files(directory, "rs") {
            let text = fs::read_to_string(&file).expect("a source file is readable");
            if ["Message", "Oneof", "Enumeration"].iter().any(|word| text.contains(word)) {
                types.visit_file(&syn::parse_file(&text).expect("a source file is valid Rust"));
            }
        }
        types
    }

    fn insert(&mut self, name: &syn::Ident, fields: impl Iterator<Item = Field>) {
        let previous = self.0.insert(name.to_string(), fields.collect());
        assert!(previous.is_none(), "two prost types of one crate are named {name}");
    }
}

/// Returns whether the parsed Rust `attributes` include one of the form `#[name(.., word, ..)]`.
fn has_attribute(attributes: &[syn::Attribute], name: &str, word: &str) -> bool {
    let lists = attributes.iter().filter_map(|it| it.meta.require_list().ok());
    let mut tokens = lists.filter(|it| it.path.is_ident(name)).flat_map(|it| it.tokens.clone());
    tokens.any(|token| token.to_string() == word)
}

impl Visit<'_> for RustTypes {
    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        if !has_attribute(&item.attrs, "cfg", "test") {
            syn::visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_struct(&mut self, item: &syn::ItemStruct) {
        if has_attribute(&item.attrs, "derive", "Message") {
            let fields = item.fields.iter().map(|field| {
                let name = field.ident.as_ref().unwrap_or(&item.ident);
                Field::parse(name, &field.attrs, Some(&field.ty))
            });
            self.insert(&item.ident, fields);
        }
    }

    fn visit_item_enum(&mut self, item: &syn::ItemEnum) {
        if ["Oneof", "Enumeration"].iter().any(|it| has_attribute(&item.attrs, "derive", it)) {
            let fields = item.variants.iter().map(|variant| {
                let ty = variant.fields.iter().next().map(|field| &field.ty);
                let mut field = Field::parse(&variant.ident, &variant.attrs, ty);
                if let Some((_, syn::Expr::Lit(value))) = &variant.discriminant
                    && let syn::Lit::Int(value) = &value.lit
                {
                    field.tags.push(value.base10_parse().expect("an enum value"));
                }
                field
            });
            self.insert(&item.ident, fields);
        }
    }
}

/// A comparison of the prost types of one crate with its `.proto` files.
struct Comparison {
    rust: RustTypes,
    /// The pairs of a Rust type and a `.proto` type that have been compared.
    paired: BTreeSet<(String, String)>,
    differences: Vec<String>,
}

impl Comparison {
    /// Returns the fields of the Rust type `name` for comparison with the `.proto` type `schema`.
    /// Returns `None` if the two were already compared or there is no such Rust type.
    fn pair(&mut self, name: &str, schema: &str) -> Option<Vec<Field>> {
        if !self.paired.insert((name.to_owned(), schema.to_owned())) {
            return None;
        }
        let fields = self.rust.0.get(name).cloned();
        if fields.is_none() {
            self.differences.push(format!("{schema}: no prost type is named {name}"));
        }
        fields
    }

    fn message(&mut self, name: &str, message: &MessageDescriptor) {
        let Some(fields) = self.pair(name, message.full_name()) else { return };
        let mut unmatched: BTreeSet<u32> = message.fields().map(|it| it.number()).collect();
        for field in fields {
            let oneof = field.holds.as_ref().filter(|_| field.shape == "oneof");
            let Some(oneof) = oneof else {
                unmatched.remove(&self.field(message, &field, &[]));
                continue;
            };
            let variants = self.pair(oneof, message.full_name()).unwrap_or_default();
            let tags = sorted(variants.iter().flat_map(|variant| variant.tags.clone()));
            if sorted(field.tags.clone()) != tags {
                self.differences.push(format!("{name}: the `tags` list must be {tags:?}"));
            }
            for variant in variants {
                unmatched.remove(&self.field(message, &variant, &tags));
            }
        }
        for tag in unmatched {
            let schema = message.full_name();
            self.differences.push(format!("{schema}: {name} has no tag {tag}; mark it `reserved`"));
        }
    }

    /// Compares one field of a Rust type with its declaration in the `.proto` message, and returns
    /// its tag. `oneof` lists the tags of the field's oneof, if any.
    fn field(&mut self, message: &MessageDescriptor, field: &Field, oneof: &[i64]) -> u32 {
        let schema = message.full_name();
        let &[tag] = &field.tags[..] else { panic!("{schema}: {} needs a tag", field.name) };
        let number = u32::try_from(tag).expect("a tag is positive");
        let mut differs = |text| self.differences.push(format!("{schema}: {text}"));
        if message.reserved_ranges().any(|range| range.contains(&number)) {
            differs(format!("{} reuses the reserved tag {tag}", field.name));
            return number;
        }
        let is_namesake =
            |it: &FieldDescriptor| message.get_field_by_name(&field.name).is_none_or(|x| x == *it);
        let declared = message.get_field(number).filter(is_namesake);
        let Some(declared) = declared.filter(|it| shape_of(it) == field.shape) else {
            differs(format!("the code needs {}", field.schema_line(tag)));
            return number;
        };
        let group = declared.containing_oneof().filter(|it| !it.is_synthetic());
        let group = group.iter().flat_map(|it| it.fields()).map(|it| i64::from(it.number()));
        if sorted(group) != oneof {
            differs(format!("the code has {} in a oneof with the tags {oneof:?}", field.name));
        }
        match (declared.kind(), &field.holds) {
            (Kind::Message(inner), Some(name)) => self.message(name, &inner),
            (Kind::Enum(inner), Some(name)) => self.enumeration(name, &inner),
            (Kind::Message(inner), None) if field.shape == "message" => self.message("()", &inner),
            _ => {}
        }
        number
    }

    fn enumeration(&mut self, name: &str, schema: &EnumDescriptor) {
        let Some(variants) = self.pair(name, schema.full_name()) else { return };
        // Enum values share their package's scope, so each begins with the name of its enum.
        let prefix = snake_case(schema.name());
        let line = |it: &Field| format!("{prefix}_{} = {};", it.name, it.tags[0]).to_uppercase();
        let needed = sorted(variants.iter().map(line));
        if needed != sorted(schema.values().map(|it| format!("{} = {};", it.name(), it.number()))) {
            let (schema, needed) = (schema.full_name(), needed.join(" "));
            self.differences.push(format!("{schema}: the code needs `{needed}`"));
        }
    }
}

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    items.sort();
    items
}

/// Returns the differences between the Rust types and the `.proto` files below `directory`.
fn differences(directory: &Path) -> Vec<String> {
    let (schemas, mut rust) = (compile(directory), RustTypes::below(directory));
    let names: Vec<String> = rust.0.keys().cloned().collect();
    // prost encodes `()` as an empty message.
    rust.0.insert("()".to_owned(), Vec::new());
    let mut comparison = Comparison { rust, paired: BTreeSet::new(), differences: Vec::new() };
    let messages = || schemas.all_messages().filter(|it| !it.is_map_entry());
    let compared = || messages().filter(|it| it.full_name() != RAFT_EXTENSIONS);
    let contained: Vec<Kind> =
        compared().flat_map(|it| it.fields().map(|it| it.kind()).collect::<Vec<_>>()).collect();
    for message in compared().filter(|it| !contained.contains(&Kind::Message(it.clone()))) {
        let wire = format!("{}Wire", message.name());
        comparison.message(if names.contains(&wire) { &wire } else { message.name() }, &message);
    }
    let Comparison { paired, mut differences, .. } = comparison;
    for name in names.iter().filter(|name| !paired.iter().any(|(rust, _)| rust == *name)) {
        differences.push(format!("{name} is not described by any .proto file"));
    }
    for unused in schemas.all_enums().filter(|it| !contained.contains(&Kind::Enum(it.clone()))) {
        differences.push(format!("{}: no field has this type", unused.full_name()));
    }
    differences
}

#[test]
fn proto_files_match_the_prost_types() {
    let crates = fs::read_dir(root().join("crates")).expect("crates/ exists").flatten();
    let others = ["appliance", "dpdk-wrap"].map(|it| root().join(it));
    let directories = crates.map(|entry| entry.path()).chain(others);
    let all: Vec<String> = directories.flat_map(|it| differences(&it)).collect();
    assert!(all.is_empty(), "the schemas differ from the code:\n{}", all.join("\n"));
}

#[test]
fn proto_check_reports_each_kind_of_mismatch_with_the_rust_types() {
    const RUST: &str = r#"
        #[derive(Message)]
        struct Top {
            #[prost(uint64, tag = "1")] first: u64,
            #[prost(uint64, tag = "2")] second: u64,
            #[prost(message, repeated, tag = "3")] parts: Vec<Part>,
            #[prost(oneof = "Body", tags = "4, 5")] body: Option<Body>,
        }
        #[derive(Oneof)]
        enum Body { #[prost(bool, tag = "4")] Flag(bool), #[prost(string, tag = "5")] Text(String) }
        #[derive(prost::Message)]
        struct Part { #[prost(enumeration = "Color", tag = "1")] color: i32 }
        #[derive(Enumeration)]
        enum Color { Red = 0, Blue = 1 }
        // end"#;
    const SCHEMA: &str = r#"
        syntax = "proto3";
        message Top {
            uint64 first = 1; uint64 second = 2; repeated Part parts = 3;
            oneof body { bool flag = 4; string text = 5; }
            reserved 9;
        }
        message Part { Color color = 1; }
        enum Color { COLOR_RED = 0; COLOR_BLUE = 1; }
        // end of schema"#;
    let after_edit = |from: &str, to: &str| {
        let directory = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in [("lib.rs", RUST), ("test.proto", SCHEMA)] {
            fs::write(directory.path().join(name), text.replace(from, to)).expect("a new file");
        }
        differences(directory.path()).join("\n")
    };
    assert_eq!(after_edit("// end", "//"), "");
    for (from, to, expected) in [
        ("uint64 first", "fixed64 first", "needs `uint64 first = 1;`"),
        ("uint64 first", "optional uint64 first", "needs `uint64 first = 1;`"),
        ("uint64 first = 1;", "", "needs `uint64 first = 1;`"),
        ("first = 1; uint64 second = 2", "first = 2; uint64 second = 1", "`uint64 second = 2;`"),
        ("repeated Part", "Part", "needs `repeated Part parts = 3;`"),
        ("reserved 9;", "bool extra = 8;", "Top has no tag 8"),
        (r#"tag = "2""#, r#"tag = "9""#, "second reuses the reserved tag 9"),
        (r#""4, 5""#, r#""4""#, "the `tags` list must be [4, 5]"),
        ("string text = 5; }", "} string text = 5;", "text in a oneof with the tags [4, 5]"),
        ("Color color = 1", "Color color = 2", "needs `Color color = 1;`"),
        ("Blue = 1", "Blue = 2", "COLOR_BLUE = 2;"),
        ("struct Part", "struct Piece", "no prost type is named Part"),
        ("#[derive(Oneof)]", "#[derive(Message)] struct New {} #[derive(Oneof)]", "New is not"),
        ("// end of schema", "message Old {}", "no prost type is named Old"),
    ] {
        let found = after_edit(from, to);
        assert!(found.contains(expected), "{from:?} to {to:?} gave {found:?}");
    }
}

/// Decodes `bytes` using only a crate's `.proto` files, and returns the text format of the message.
fn decode(krate: &str, message: &str, bytes: &[u8]) -> String {
    let schemas = compile(&root().join("crates").join(krate));
    let message = schemas.get_message_by_name(message).expect("the schema has the message");
    DynamicMessage::decode(message, bytes).expect("the bytes match the schema").to_text_format()
}

#[test]
fn api_schema_decodes_a_framed_request() {
    use holdfast_api::{Request, RequestKind, TargetSet, encode_frame};
    let drain = TargetSet { name: "web1".to_owned(), draining: true };
    let frame = encode_frame(&Request { kind: Some(RequestKind::TargetSet(drain)) }).unwrap();
    let text = decode("api", "holdfast.api.Request", &frame[4..]);
    assert_eq!(text, r#"target_set{name:"web1",draining:true}"#);
}

#[test]
fn proto_file_of_the_raft_log_decodes_a_command_and_a_snapshot() {
    let command = Command::DrainUntil { target: TargetId(7), unix_s: 60 };
    let text = decode("cluster", "holdfast.cluster.Command", &command.encode().unwrap());
    assert_eq!(text, "version_major:1,drain_until{target:7,unix_s:60}");
    let mut state = State::new();
    state.apply(1, &command);
    let text = decode("cluster", "holdfast.cluster.Snapshot", &state.snapshot());
    assert_eq!(
        text,
        "version_major:1,applied:1,draining:[7],drain_deadlines:[{target:7,unix_s:60}]"
    );
}

#[test]
fn proto_file_of_raft_messages_decodes_the_extension_fields_of_a_vote_request() {
    let members = (1..=3).map(MemberId).collect();
    let config = Config::new(MemberId(1), members, Timing::DEFAULT, Incarnation(5));
    let config = Config { process: 77, release: "1.2.3".to_owned(), ..config };
    let mut replica = Replica::new(config, Recovered::default(), Nanos::ZERO).unwrap();
    let sent = (1..1_000).find_map(|ms| {
        replica.handle_timeout(Nanos::from_ms(ms));
        std::iter::from_fn(|| replica.poll_output()).find_map(|output| match output {
            Output::Send { bytes, .. } => Some(bytes.into_vec()),
            _ => None,
        })
    });
    // The Raft message follows the 44 bytes of the envelope's header.
    let text = decode("replica", RAFT_EXTENSIONS, &sent.expect("the member campaigns")[44..]);
    let sender = format!(r#"sender{{release:"1.2.3",level:{},incarnation:5,"#, level::LEVEL);
    assert!(text.starts_with(&sender) && text.ends_with("},process:77"), "{text}");
}
