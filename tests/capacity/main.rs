//! Generates `docs/capacity.md` from `page.txt` and the constants that enforce the limits.
//!
//! In `page.txt`, `{ike/sa CHILDREN_MAX}` stands for that constant in the module `sa` of the crate
//! `ike`, or in a submodule. Most of the constants are private, so their values are read from the
//! source code.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the path, without an extension, of a module such as `ike/sa` or `appliance/daemon`.
fn module_path(module: &str) -> PathBuf {
    match module.split_once('/').unwrap_or((module, "")) {
        ("appliance", _) => root().join(module),
        (package, rest) => root().join("crates").join(package).join("src").join(rest),
    }
}

/// Returns the text of the file at `path`, or of all files below it.
fn text_below(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| text_below(&entry.path())).collect(),
        Err(_) => fs::read_to_string(path).unwrap_or_default(),
    }
}

/// Returns the value of the constant `name`. The module's own file comes before its submodules.
/// The module `option` has the largest value of each option.
fn constant(module: &str, name: &str) -> u64 {
    if module == "option" {
        let mut options = holdfast_options::daemon::options();
        return options.find(|it| it.name == name).expect("the option is declared").range().1;
    }
    let path = module_path(module);
    let declaration = format!("const {name}: ");
    let mut source = text_below(&path.with_extension("rs"));
    if !source.contains(&declaration) {
        source = text_below(&path);
    }
    let [_, rest] = source.split(&declaration).collect::<Vec<_>>()[..] else {
        panic!("{module} must define {name} exactly once: correct tests/capacity/page.txt")
    };
    evaluate(module, rest.split(['=', ';']).nth(1).expect("a constant has a value"))
}

/// Evaluates integers and constants that are joined by `<<`, `+`, `-` and `*`.
fn evaluate(module: &str, expression: &str) -> u64 {
    let expression = expression.trim();
    let operands = |operator: &str| {
        let (left, right) = expression.rsplit_once(operator)?;
        Some((evaluate(module, left), evaluate(module, right)))
    };
    if let Some((left, right)) = operands("<<") {
        left << right
    } else if let Some((left, right)) = operands("+") {
        left + right
    } else if let Some((left, right)) = operands("-") {
        left - right
    } else if let Some((left, right)) = operands("*") {
        left * right
    } else if let Some((path, name)) = expression.rsplit_once("::") {
        constant(&path.trim_start_matches("holdfast_").replace("::", "/"), name)
    } else {
        expression.replace('_', "").parse().unwrap_or_else(|_| constant(module, expression))
    }
}

/// Formats a number of bytes in the largest unit that divides it.
fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let exact = units.into_iter().find(|(shift, _)| bytes.trailing_zeros() >= *shift);
    let (shift, unit) = exact.unwrap_or((0, "bytes"));
    format!("{} {unit}", bytes >> shift)
}

/// Returns the text for a placeholder: a module, a constant and, for a size, the word `bytes`.
fn expand(placeholder: &str) -> String {
    match placeholder.split(' ').collect::<Vec<_>>()[..] {
        // This limit is the width of an integer type, which the source does not spell out.
        ["workers"] => holdfast_config::QUEUES_MAX.to_string(),
        [module, name] => constant(module, name).to_string(),
        [module, name, "bytes"] => size(constant(module, name)),
        _ => panic!("{placeholder} is not a valid placeholder"),
    }
}

#[test]
fn the_capacity_reference_page_is_current() {
    let template = text_below(&root().join("tests/capacity/page.txt"));
    let page: String = template
        .split('{')
        .map(|piece| match piece.split_once('}') {
            Some((placeholder, text)) => expand(placeholder) + text,
            None => piece.to_owned(),
        })
        .collect();
    holdfast_testbed::reference_pages::check("capacity.md", &page);
}

#[test]
fn constants_read_from_the_source_have_their_compiled_values() {
    for (module, name, compiled) in [
        ("cluster/limits", "SETTING_BYTES_MAX", holdfast_cluster::limits::SETTING_BYTES_MAX as u64),
        ("config/lib", "USERS_MAX", holdfast_config::USERS_MAX as u64),
        ("config/files", "CONFIG_BYTES_MAX", holdfast_config::files::CONFIG_BYTES_MAX),
    ] {
        assert_eq!(constant(module, name), compiled, "{name}");
    }
}
