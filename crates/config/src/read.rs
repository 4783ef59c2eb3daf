//! Reads TOML tables option by option. An option that the parser never asks for is reported as
//! unknown.

use super::aliases::{self, Alias};
pub(super) use super::findings::Problems;
use holdfast_api::quoted;
use holdfast_options::{Declaration, Kind, Preset, Section as Declared, Setter, Value};
use std::cell::RefCell;
use std::sync::LazyLock;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The minimum Jaro-Winkler similarity between a misspelled option and the suggested name.
const SIMILARITY_MIN: f64 = 0.75;

/// The length above which an unknown configuration option is not compared with the known ones for a
/// spelling suggestion.
const KEY_BYTES_MAX: usize = 100;
/// The largest number of items in a list in the configuration file: more networks than fit into one
/// shared setting.
const LIST_ITEMS_MAX: usize = 100_000;

/// A parsed value and its byte offset in the configuration file.
#[derive(Debug, Clone)]
pub(super) struct At<T> {
    pub(super) value: T,
    pub(super) offset: usize,
}

/// One TOML table of the configuration file, with the options that the parser has asked for so far.
#[derive(Debug)]
pub(super) struct Section<'p, 'i> {
    /// The TOML keys that lead to this table. The path is empty for the root table.
    path: Vec<&'static str>,
    /// Whether this configuration section is an entry of a TOML array of tables, such as
    /// `[[target]]`.
    repeated: bool,
    offset: usize,
    table: &'p DeTable<'i>,
    problems: &'p Problems<'i>,
    asked: RefCell<Vec<&'static str>>,
}

impl<'p, 'i> Section<'p, 'i> {
    pub(super) fn whole(table: &'p DeTable<'i>, problems: &'p Problems<'i>) -> Self {
        Self::new(Vec::new(), 0, table, problems)
    }

    fn new(
        path: Vec<&'static str>,
        offset: usize,
        table: &'p DeTable<'i>,
        problems: &'p Problems<'i>,
    ) -> Self {
        Self { path, repeated: false, offset, table, problems, asked: RefCell::default() }
    }

    /// Returns the section's header as the operator writes it: `[member]`, `[[target]]`.
    fn name(&self) -> String {
        match (self.path.join("."), self.repeated) {
            (path, _) if path.is_empty() => "the file".into(),
            (path, false) => format!("[{path}]"),
            (path, true) => format!("[[{path}]]"),
        }
    }

    fn path_to(&self, key: &'static str) -> Vec<&'static str> {
        self.path.iter().copied().chain([key]).collect()
    }

    /// Returns the byte offset at which the section begins in the configuration file.
    pub(super) const fn offset(&self) -> usize {
        self.offset
    }

    pub(super) const fn problems(&self) -> &'p Problems<'i> {
        self.problems
    }

    /// Returns the name that identifies this configuration section in the table of alternative
    /// option names (aliases).
    fn kind(&self) -> &'static str {
        match self.path[..] {
            [] => "",
            [name] => name,
            _ => "a nested section",
        }
    }

    /// Returns the name of an option as the user wrote it or, if it is absent, as the manual does.
    fn spelled(&self, key: &'static str) -> &'static str {
        let mut spellings = aliases::spellings(self.kind(), key);
        let written = spellings.find(|name| self.table.contains_key(*name));
        written.unwrap_or_else(|| aliases::documented(self.kind(), key))
    }

    /// Marks a configuration option as known, so that it is not reported as unknown.
    fn ask(&self, key: &'static str) {
        let (key, mut asked) = (aliases::documented(self.kind(), key), self.asked.borrow_mut());
        if !asked.contains(&key) {
            asked.push(key);
        }
    }

    fn find(&self, key: &'static str) -> Option<&'p Spanned<DeValue<'i>>> {
        self.ask(key);
        self.table.get(self.spelled(key))
    }

    /// Returns the value of a configuration option if it is present and valid. An error
    /// from `parse` is recorded.
    pub(super) fn optional<T>(
        &self,
        option: &Declaration,
        parse: impl FnOnce(&DeValue<'i>) -> Result<T, String>,
    ) -> Option<At<T>> {
        let key = option.name;
        let found = self.find(key)?;
        let alias = Alias::find(self.kind(), key).zip(found.get_ref().as_str());
        let documented = alias.and_then(|(alias, text)| alias.value(text));
        let documented = documented.map(|(_, text)| DeValue::String(text.into()));
        match parse(documented.as_ref().unwrap_or_else(|| found.get_ref())) {
            Ok(value) => Some(At { value, offset: found.span().start }),
            Err(what) => {
                let key = self.spelled(key);
                self.problems.add(found.span().start, format!("{key}: {what}"), "");
                None
            }
        }
    }

    /// Returns the value of a required configuration option, and records an error if it is missing
    /// or invalid.
    pub(super) fn required<T>(
        &self,
        option: &Declaration,
        parse: impl FnOnce(&DeValue<'i>) -> Result<T, String>,
    ) -> Option<At<T>> {
        if !self.has(option) {
            let key = option.name;
            self.ask(key);
            let what = format!("{} lacks the required option {}", self.name(), quoted(&key));
            self.problems.add(self.offset, what, "");
            return None;
        }
        self.optional(option, parse)
    }

    /// Returns the value of an option whose default is derived, or that default if the option is
    /// missing or invalid.
    pub(super) fn or<T>(
        &self,
        option: &Declaration,
        default: T,
        parse: impl FnOnce(&DeValue<'i>) -> Result<T, String>,
    ) -> At<T> {
        self.optional(option, parse).unwrap_or(At { value: default, offset: self.offset })
    }

    /// Returns the value of an option or, if it is missing or invalid, its declared string or boolean.
    pub(super) fn declared<T>(
        &self,
        option: &Declaration,
        parse: impl Fn(&DeValue<'i>) -> Result<T, String>,
    ) -> Option<At<T>> {
        self.optional(option, &parse).or_else(|| {
            let default = match option.default {
                Preset::Word(word) => DeValue::String(word.into()),
                Preset::Flag(flag) => DeValue::Boolean(flag),
                _ => return None,
            };
            Some(At { value: parse(&default).ok()?, offset: self.offset })
        })
    }

    /// Returns the value of an option, or its declared default, or else an empty value.
    pub(super) fn get<T: Default>(
        &self,
        option: &Declaration,
        parse: impl Fn(&DeValue<'i>) -> Result<T, String>,
    ) -> At<T> {
        self.declared(option, parse)
            .unwrap_or_else(|| At { value: T::default(), offset: self.offset })
    }

    /// Returns the value or the declared default of a boolean option.
    pub(super) fn flag(&self, option: &Declaration) -> bool {
        self.get(option, flag).value
    }

    /// Returns the value or the declared default of an integer option.
    pub(super) fn number<T: TryFrom<u64> + Default>(&self, option: &Declaration) -> At<T> {
        self.or(option, default_number(option), integer(option))
    }

    /// Returns the value of an integer option that has no fixed default.
    pub(super) fn optional_number<T: TryFrom<u64>>(&self, option: &Declaration) -> Option<At<T>> {
        self.optional(option, integer(option))
    }

    /// Returns the value of a required integer option.
    pub(super) fn required_number<T: TryFrom<u64>>(&self, option: &Declaration) -> Option<At<T>> {
        self.required(option, integer(option))
    }

    /// Passes the value of an option to `set`, if it is present and of the declared kind.
    pub(super) fn set_field(&self, option: &Declaration, set: Setter<'_>) {
        self.optional(option, |value| set(of_kind(option, value)?));
    }

    /// Returns the meaning of an option's keyword, or of its declared default.
    pub(super) fn keyword<T: Copy>(
        &self,
        option: &Declaration,
        meanings: &'static [(&'static str, T)],
    ) -> At<T> {
        self.declared(option, word(meanings))
            .unwrap_or(At { value: meanings[0].1, offset: self.offset })
    }

    /// Returns the byte offset of an option's value, if present, and marks the option as known.
    pub(super) fn place_of(&self, option: &Declaration) -> Option<usize> {
        self.place_of_key(option.name).map(|(_, offset)| offset)
    }

    /// Returns the spelling and the byte offset of a section, if present, and marks it as known.
    pub(super) fn place_of_key(&self, key: &'static str) -> Option<(&'static str, usize)> {
        self.find(key).map(|value| (self.spelled(key), value.span().start))
    }

    /// Returns the name of an option as the user wrote it.
    pub(super) fn spelling(&self, option: &Declaration) -> &'static str {
        self.spelled(option.name)
    }

    /// Returns whether a configuration option is present, even if its value is invalid.
    pub(super) fn has(&self, option: &Declaration) -> bool {
        self.table.contains_key(self.spelled(option.name))
    }

    /// Returns a nested TOML table of the configuration, if present.
    pub(super) fn table(&self, section: &Declared) -> Option<Self> {
        let key = section.key();
        let found = self.find(key)?;
        let key = self.spelled(key);
        let Some(table) = found.get_ref().as_table() else {
            self.problems.add(
                found.span().start,
                format!("{key} must be a section, written as [{key}]"),
                "",
            );
            return None;
        };
        Some(Self::new(self.path_to(key), found.span().start, table, self.problems))
    }

    /// Returns a nested TOML table or, if it is absent, an empty one, whose options have their
    /// defaults.
    pub(super) fn table_or_empty(&self, section: &Declared) -> Self {
        static EMPTY: LazyLock<DeTable<'static>> = LazyLock::new(DeTable::new);
        self.table(section)
            .unwrap_or_else(|| Self::new(self.path_to(section.key()), 0, &EMPTY, self.problems))
    }

    /// Returns a nested TOML table of the configuration, and records an error if it is missing.
    pub(super) fn required_table(&self, section: &Declared) -> Option<Self> {
        let key = section.key();
        if !self.table.contains_key(self.spelled(key)) {
            self.ask(key);
            self.problems.add(0, format!("the required section [{key}] is missing"), "");
            return None;
        }
        self.table(section)
    }

    /// Reports a configuration error if the TOML array of tables `list` has more than `most`
    /// entries.
    pub(super) fn check_count(&self, list: &Declared, most: usize) {
        let key = list.key();
        let Some(found) = self.table.get(self.spelled(key)) else { return };
        let lists = aliases::spellings(self.kind(), key).filter_map(|name| self.table.get(name));
        let count: usize = lists.filter_map(|it| it.get_ref().as_array()).map(|it| it.len()).sum();
        if count > most {
            let name = self.path_to(self.spelled(key)).join(".");
            let what =
                format!("the file has {count} [[{name}]] entries, but at most {most} are allowed");
            self.problems.exceed(found.span().start, what, "");
        }
    }

    /// Returns the entries of a TOML array of tables in the configuration, which may have at most
    /// `most` entries. A file may mix the array's name and its alias.
    pub(super) fn tables(&self, list: &Declared, most: usize) -> Vec<Self> {
        let key = list.key();
        self.ask(key);
        self.check_count(list, most);
        if self.problems.is_over_limit() {
            return Vec::new();
        }
        let spellings = aliases::spellings(self.kind(), key);
        let mut sections: Vec<Self> = spellings.flat_map(|name| self.entries(name)).collect();
        sections.sort_by_key(Self::offset);
        sections
    }

    /// Returns the entries of the TOML array of tables that is spelled exactly `key`.
    fn entries(&self, key: &'static str) -> Vec<Self> {
        let Some(found) = self.table.get(key) else { return Vec::new() };
        let path = self.path_to(key);
        let name = path.join(".");
        let offset = found.span().start;
        let items = found.get_ref().as_array().map(|array| array.iter().collect::<Vec<_>>());
        let sections: Option<Vec<_>> = items.and_then(|items| {
            let section = |item: &'p Spanned<DeValue<'i>>| {
                let table = item.get_ref().as_table()?;
                let offset = item.span().start;
                let one = Self::new(path.clone(), offset, table, self.problems);
                Some(Self { repeated: true, ..one })
            };
            items.into_iter().map(section).collect()
        });
        sections.unwrap_or_else(|| {
            let what = format!(
                "{name} is a list of entries, and each entry must be written as [[{name}]]"
            );
            let remedy = "";
            self.problems.add(offset, what, remedy);
            Vec::new()
        })
    }

    /// Finishes the configuration section, and reports every option that the parser did not read as
    /// unknown.
    pub(super) fn finish(self) {
        let (section, kind) = (self.name(), self.kind());
        let asked = self.asked.into_inner();
        for (key, value) in self.table {
            let name: &str = key.get_ref();
            let documented = aliases::documented(kind, name);
            if asked.contains(&documented) {
                let is_list = kind.is_empty() && value.get_ref().as_array().is_some();
                if let Some(alias) = Alias::find(kind, name)
                    && name != documented
                    && self.table.contains_key(documented)
                    && !is_list
                {
                    let (what, remedy) = alias.conflict();
                    self.problems.add(key.span().start, what, remedy);
                }
                continue;
            }
            let noun = if kind.is_empty() { "section" } else { "option" };
            let what = format!("unknown {noun} {} in {section}", quoted(&name));
            let remedy =
                if self.problems.is_full() { String::new() } else { nearest(name, kind, &asked) };
            self.problems.add(key.span().start, what, remedy);
        }
    }
}

/// Returns "did you mean ...?" if `name` resembles a known option, and otherwise lists the known
/// options.
pub(super) fn nearest(name: &str, section: &str, known: &[&str]) -> String {
    let likeness = |known: &&str| {
        let spellings = aliases::spellings(section, known);
        spellings.map(|spelling| strsim::jaro_winkler(name, spelling)).fold(0.0, f64::max)
    };
    let candidates = known.iter().filter(|_| name.len() <= KEY_BYTES_MAX);
    let best = candidates.max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
    match best {
        Some(best) if likeness(best) >= SIMILARITY_MIN => {
            format!("did you mean {}?", quoted(&best))
        }
        _ => format!("valid names are {}", known.join(", ")),
    }
}

/// Parses a configuration value as a non-empty string.
pub(super) fn text(value: &DeValue<'_>) -> Result<String, String> {
    match value.as_str() {
        Some("") => Err("must not be empty".into()),
        Some(text) => Ok(text.to_owned()),
        None => Err("must be a string in quotes".into()),
    }
}

/// Returns a parser for any `FromStr` type. `form` describes the expected syntax in error messages.
pub(super) fn parsed<T: std::str::FromStr>(
    form: &'static str,
) -> impl Fn(&DeValue<'_>) -> Result<T, String> {
    move |value| {
        let text = text(value)?;
        text.parse().map_err(|_| format!("{} is not {form}", quoted(&text)))
    }
}

/// Parses a configuration value as a boolean.
pub(super) fn flag(value: &DeValue<'_>) -> Result<bool, String> {
    value.as_bool().ok_or_else(|| "must be true or false".into())
}

/// Returns a parser for integers from `least` to `most`, inclusive.
pub(super) fn number<T: TryFrom<u64>>(
    least: u64,
    most: u64,
) -> impl Fn(&DeValue<'_>) -> Result<T, String> {
    move |value| {
        let form = || format!("must be an integer from {least} to {most}");
        let integer = value.as_integer().ok_or_else(form)?;
        let number = u64::from_str_radix(integer.as_str(), integer.radix()).map_err(|_| form())?;
        if !(least..=most).contains(&number) {
            return Err(form());
        }
        T::try_from(number).map_err(|_| form())
    }
}

/// Returns a parser for the integers that an option declares.
pub(super) fn integer<T: TryFrom<u64>>(
    option: &Declaration,
) -> impl Fn(&DeValue<'_>) -> Result<T, String> {
    let (least, most) = option.range();
    move |value| {
        number(least, most)(value).or_else(|form| match option.kind {
            Kind::Volume(_) => number(0, 0)(value)
                .map_err(|_| format!("must be an integer of at least {least}, or 0 for no limit")),
            _ => Err(form),
        })
    }
}

/// Returns the declared default of an integer option.
pub(super) fn default_number<T: TryFrom<u64> + Default>(option: &Declaration) -> T {
    option.default.number().and_then(|it| T::try_from(it).ok()).unwrap_or_default()
}

/// Returns a parser that maps each keyword in `words` to its value.
pub(super) fn word<T: Copy>(
    words: &'static [(&'static str, T)],
) -> impl Fn(&DeValue<'_>) -> Result<T, String> {
    move |value| {
        let text = value.as_str().unwrap_or_default();
        let meaning = words.iter().find(|(word, _)| *word == text).map(|(_, meaning)| *meaning);
        meaning.ok_or_else(|| must_be_one_of(words.iter().map(|(word, _)| *word)))
    }
}

/// Returns a parser for a list in the configuration file, whose elements are parsed by `item`.
pub(super) fn list<'i, T>(
    item: impl Fn(&DeValue<'i>) -> Result<T, String>,
) -> impl Fn(&DeValue<'i>) -> Result<Vec<T>, String> {
    move |value| {
        let array = value.as_array().ok_or("must be a list in square brackets")?;
        if array.len() > LIST_ITEMS_MAX {
            return Err(format!(
                "has {} entries, but at most {LIST_ITEMS_MAX} are allowed",
                array.len()
            ));
        }
        array.iter().map(|element| item(element.get_ref())).collect()
    }
}

/// Returns a parser for a single value or a list of at least one.
pub(super) fn one_or_more<'i, T>(
    item: impl Fn(&DeValue<'i>) -> Result<T, String>,
) -> impl Fn(&DeValue<'i>) -> Result<Vec<T>, String> {
    move |value| match value.as_array() {
        None => item(value).map(|one| vec![one]),
        Some(none) if none.is_empty() => {
            Err("must not be an empty list; add an entry, or remove the option".to_owned())
        }
        Some(_) => list(&item)(value),
    }
}

fn must_be_one_of(words: impl Iterator<Item = &'static str>) -> String {
    let mut words: Vec<_> = words.map(|word| quoted(&word)).collect();
    let last = words.pop().unwrap_or_default();
    format!("must be {} or {last}", words.join(", "))
}

/// Parses a value as the kind that its option declares.
fn of_kind(option: &Declaration, value: &DeValue<'_>) -> Result<Value, String> {
    let number = |it: &DeValue<'_>| integer(option)(it).map(Value::Number);
    let string = |it: &DeValue<'_>| text(it).map(Value::Text);
    match option.kind {
        Kind::Boolean => flag(value).map(|it| Value::Number(it.into())),
        Kind::IntegerOr(.., word) if value.as_str() == Some(word) => string(value),
        Kind::Integer(..) | Kind::IntegerOr(..) | Kind::Volume(_) => number(value),
        Kind::Integers(..) => list(number)(value).map(Value::List),
        Kind::Keyword(words) if value.as_str().is_none_or(|it| !words.contains(&it)) => {
            Err(must_be_one_of(words.iter().copied()))
        }
        Kind::Keyword(_) | Kind::Text | Kind::Pem => string(value),
        Kind::Texts => list(string)(value).map(Value::List),
        Kind::TextOrTexts => one_or_more(string)(value).map(Value::List),
        Kind::BooleanOrTexts | Kind::List | Kind::Table => Err("needs a parser of its own".into()),
    }
}
