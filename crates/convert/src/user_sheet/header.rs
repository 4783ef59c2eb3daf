//! Recognizes the titles of the columns.

use super::grid::Line;
use super::trim;
use holdfast_api::quoted;
use std::collections::{BTreeMap, BTreeSet};

/// The number of unknown titles, and of the characters of each, that a message shows.
const SHOWN_MAX: usize = 40;

/// The meaning of a column. Of the first three, the earliest that a file has supplies the user's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Field {
    Login,
    Name,
    Email,
    Password,
    Groups,
    Expires,
    Disabled,
    Enabled,
    /// A column that is common in lists of people, and that cannot be meant to restrict a user.
    Remark,
}

impl Field {
    pub(super) fn titled(title: &str) -> Option<Self> {
        Some(match letters(title).as_str() {
            "user" | "username" | "login" | "loginname" | "account" | "samaccountname" => {
                Self::Login
            }
            "name" => Self::Name,
            "email" | "emailaddress" | "mail" => Self::Email,
            "password" | "passwd" | "pass" | "pwd" => Self::Password,
            "group" | "groups" => Self::Groups,
            "expires" | "expiry" | "expirydate" | "expiration" | "expirationdate"
            | "validuntil" => Self::Expires,
            "disabled" | "suspended" => Self::Disabled,
            "enabled" | "active" => Self::Enabled,
            "firstname" | "givenname" | "lastname" | "surname" | "fullname" | "displayname"
            | "phone" | "comment" | "comments" | "note" | "notes" | "description" | "remark"
            | "remarks" => Self::Remark,
            _ => return None,
        })
    }

    pub(super) fn names_user(self) -> bool {
        self <= Self::Email
    }
}

/// The places of the columns.
pub(super) struct Header {
    /// The column with the user's name.
    pub(super) name: Field,
    /// The line on which the header begins.
    number: u64,
    /// The letters of each title.
    titles: Vec<String>,
    places: BTreeMap<Field, usize>,
    /// The columns that may have content.
    used: BTreeSet<usize>,
    /// Whether spaces surround the separators, as in a file that was typed.
    is_padded: bool,
}

impl Header {
    /// Refuses an unknown title, because a misspelled `groups` would leave every user unrestricted.
    pub(super) fn new(titles: &Line, ignored: &[String]) -> Result<Self, String> {
        // An untitled first column has the rows' numbers.
        let (mut places, mut used) = (BTreeMap::new(), BTreeSet::from([0]));
        let mut unknown = Vec::new();

        let named = titles.cells().map(trim).enumerate();
        for (place, title) in named.filter(|(_, title)| !title.is_empty()) {
            used.insert(place);
            match Field::titled(title) {
                _ if ignored.iter().any(|it| letters(it) == letters(title)) => {}
                None => unknown.push(shown(title)),
                Some(Field::Remark) => {}
                Some(field) if places.insert(field, place).is_none() => {}
                Some(_) => {
                    return Err(format!("the column {} repeats another; remove one", shown(title)));
                }
            }
        }

        unknown.truncate(SHOWN_MAX);
        if !unknown.is_empty() {
            return Err(format!(
                "unknown column {}; use the titles name, password, groups, expires and disabled, or add --ignore-column",
                unknown.join(", ")
            ));
        }
        if places.contains_key(&Field::Disabled) && places.contains_key(&Field::Enabled) {
            return Err("two columns say whether a user is disabled; remove one".to_owned());
        }

        let name = places.keys().copied().find(|it| it.names_user());
        let name = name.ok_or("the column with the names is ignored; correct --ignore-column")?;
        let is_padded = titles.cells().any(|it| it.starts_with(' '));
        let (number, titles) = (titles.number, titles.cells().map(letters).collect());
        Ok(Self { name, number, titles, places, used, is_padded })
    }

    /// Returns whether a row is below the header, and does not begin another file that was appended.
    pub(super) fn is_data(&self, line: &Line) -> bool {
        let declares_separator = line.width == 1 && trim(line.cell(0)) == "sep=";
        line.number > self.number && !declares_separator && !self.is_repeated_by(line)
    }

    /// Returns whether a row names the same columns in the same order, however it spells them.
    fn is_repeated_by(&self, line: &Line) -> bool {
        let has_one_name = self.places.keys().filter(|it| it.names_user()).count() == 1;
        let is_same = |cell: &str, title: &str| match (Field::titled(cell), Field::titled(title)) {
            (Some(one), Some(other)) => {
                one == other || (has_one_name && one.names_user() && other.names_user())
            }
            _ => letters(cell) == title,
        };

        line.width == self.titles.len()
            && line.cells().zip(&self.titles).all(|(cell, title)| is_same(cell, title))
    }

    /// Returns whether a cell could be the title of a column that matters, or is one of this header's.
    pub(super) fn is_title(&self, cell: &str) -> bool {
        let cell = letters(cell);
        let is_known = Field::titled(&cell).is_some_and(|it| it != Field::Remark);
        is_known || (!cell.is_empty() && self.titles.contains(&cell))
    }

    /// Returns whether only one of a row's titled cells has content.
    pub(super) fn has_only_name(&self, line: &Line) -> bool {
        let titled = line.cells().zip(&self.titles).filter(|(_, title)| !title.is_empty());
        titled.filter(|(cell, _)| !trim(cell).is_empty()).nth(1).is_none()
    }

    /// Refuses content without a title, which usually means that a separator has split a cell.
    pub(super) fn check_width(&self, line: &Line) -> Result<(), String> {
        let mut cells = line.cells().enumerate();
        match cells.position(|(place, it)| !self.used.contains(&place) && !trim(it).is_empty()) {
            None => Ok(()),
            Some(place) => Err(format!(
                "column {} has no title; put a cell that contains the separator in quotation marks",
                place + 1
            )),
        }
    }

    /// Returns a cell without the spaces around it.
    pub(super) fn text<'a>(&self, line: &'a Line, field: Field) -> &'a str {
        trim(self.cell(line, field))
    }

    /// Returns the password's cell, with any spaces that the file's layout does not explain.
    pub(super) fn password<'a>(&self, line: &'a Line) -> Result<&'a str, &'static str> {
        if line.cells().any(|it| it.starts_with(' ') && trim(it).starts_with('"')) {
            return Err("a space precedes a quotation mark; delete the space");
        }

        let cell = self.cell(line, Field::Password);
        Ok(if self.is_padded { trim(cell) } else { cell })
    }

    fn cell<'a>(&self, line: &'a Line, field: Field) -> &'a str {
        self.places.get(&field).map_or("", |it| line.cell(*it))
    }
}

fn shown(title: &str) -> String {
    quoted(&title.chars().take(SHOWN_MAX).collect::<String>())
}

fn letters(title: &str) -> String {
    title.to_lowercase().chars().filter(|it| it.is_alphanumeric()).collect()
}
