//! Keeps the manual's generated reference pages current.
//!
//! A unit test beside the code that a page describes renders the page and passes it to [`check`].

use std::path::Path;
use std::{env, fs};

/// The environment variable that makes the tests write the manual's generated reference pages
/// instead of comparing them.
const UPDATE: &str = "HOLDFAST_UPDATE_DOCS";

/// Asserts that `docs/NAME` consists of `text` and a note that the page is generated.
pub fn check(name: &str, text: &str) {
    let command = format!("{UPDATE}=1 ./scripts/test reference_page");
    let expected = format!("<!-- Generated from the code. Update it with: {command} -->\n\n{text}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
    if env::var_os(UPDATE).is_some() {
        let written = fs::write(&path, &expected);
        assert!(written.is_ok(), "cannot write docs/{name}: {written:?}");
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    let difference =
        found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert!(found == expected, "docs/{name} is out of date; run `{command}`\n{difference:#?}");
}

/// Escapes text for a cell of a Markdown table.
pub fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}
