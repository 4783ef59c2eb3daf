//! The routes that read and change the entries of the configuration's lists.

use crate::changes;
use crate::daemon::{Caller, ask};
use crate::input::Input;
use crate::limits::ENTRIES_MAX;
use crate::queries::{cursor, page};
use crate::reply::{Error, Reply, Result};
use crate::routes::Route;
use crate::schema::{self, named};
use holdfast_api::{
    ChangeSettings, FailureCode, FindSettings, Intent, ListSettings, Setting, TOKEN_LISTS,
    TokenRole, quoted,
};
use holdfast_options::stored::DIGEST_SUFFIX;
use holdfast_options::{Section, daemon};
use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

/// The number of times that a change is tried while other changes to the same entry overtake it.
const ATTEMPTS_MAX: usize = 8;
/// The length of a revision's note that the daemon accepts. A valid name can be longer.
const NOTE_BYTES_MAX: usize = 255;

/// Returns the lists that tokens can change.
pub(crate) fn lists() -> impl Iterator<Item = &'static Section> {
    daemon::shared().filter(|it| TOKEN_LISTS.contains(&it.name))
}

/// Returns the name of the schema of a list's entries, such as `ConnectionEntry`.
pub(crate) fn schema_name(list: &Section) -> String {
    let (first, rest) = list.name.split_at(1);
    format!("{}{rest}Entry", first.to_uppercase())
}

pub(crate) fn routes() -> Vec<Route> {
    lists().flat_map(routes_of).collect()
}

fn routes_of(list: &'static Section) -> [Route; 6] {
    let (entry, is_users) = (schema_name(list), list.name == daemon::user::SECTION.name);
    let route = |method, rest, summary, handler: fn(&Section, &Caller, &Input) -> Result| {
        let path = format!("config/{}s{rest}", list.name);
        let route = Route::new(method, &path, &entry, summary, move |caller, input| {
            atomically(|| handler(list, caller, input))
        });
        if is_users { Route { role: route.role.min(TokenRole::Users), ..route } } else { route }
    };
    let changing = |route| {
        let route = changes::described(route);
        if !is_users && list.name != daemon::connection::SECTION.name {
            return route;
        }
        let description = "Leaves peers connected although their password, key or CA is withdrawn.";
        route.with_parameter("keep_connected", "boolean", description)
    };
    let entries = json!({ "type": "array", "items": named(&entry) });
    let ranks = json!({
        "type": "object",
        "description": "The place of each entry in the configuration, by name. Higher is later.",
        "additionalProperties": { "type": "integer" },
    });
    let entries = json!({ "type": "object", "properties": { "entries": entries, "ranks": ranks } });
    let comparison = json!({
        "type": "object",
        "description": "If a PUT of the body would change nothing, the body without its secrets. \
            Otherwise the stored entry, if any, with `\"differs\": true`.",
        "properties": { "differs": { "enum": [true] } },
    });
    let compare =
        route(Method::POST, "/{name}/compare", "Compare an entry and its secrets", compare);
    [
        Route { response: entries, ..route(Method::GET, "", "List the entries by name", all) }
            .paged(),
        route(Method::GET, "/{name}", "Get an entry, with digests for its secrets", get),
        changing(route(Method::PUT, "/{name}", "Create or replace an entry", replace))
            .with_body(schema::entry(list)),
        changing(route(Method::PATCH, "/{name}", "Change some options of an entry", patch))
            .with_body(schema::patch(list)),
        changing(route(Method::DELETE, "/{name}", "Delete an entry", replace)),
        Route { response: comparison, ..compare }.with_body(json!({ "type": "object" })),
    ]
}

/// An entry, or its absence, in one revision.
struct Entry<'a> {
    list: &'a Section,
    /// The stored spelling of the name. For a user, it can differ from the one in the path.
    name: String,
    text: Option<String>,
    rank: u64,
    revision: u64,
}

impl<'a> Entry<'a> {
    fn of(list: &'a Section, setting: Setting, revision: u64) -> Self {
        let name = setting.name.split_once('.').map_or("", |it| it.1).to_owned();
        Self { list, name, text: setting.text, rank: setting.rank, revision }
    }

    fn read(list: &'a Section, caller: &Caller, name: &str) -> Result<Self> {
        let name = format!("{}.{name}", list.stored_name());
        let request = FindSettings { names: vec![name.clone()], revision: None };
        let found = *ask!(caller, FindSettings(request) => Settings)?;
        let best = found.settings.into_iter().max_by_key(|it| it.name == name);
        Ok(Self::of(list, best.unwrap_or(Setting { name, rank: 0, text: None }), found.revision))
    }

    fn not_found(&self) -> Error {
        let message = format!("there is no {} {}", self.list.name, quoted(&self.name));
        Error::new(FailureCode::NotFound, &message, &format!("see /v1/config/{}s", self.list.name))
    }

    /// Returns the entity tag. It covers the secrets through their digests, and no other entry.
    fn tag(&self) -> Option<String> {
        Some(format!("\"{}\"", hex::encode(&Sha256::digest(self.text.as_ref()?)[..16])))
    }

    /// Returns the options under the names, and with the keywords, that the manual uses.
    fn options(&self) -> Result<Map<String, Value>> {
        let stored = toml::from_str(self.text.as_deref().unwrap_or_default());
        let stored: Map<String, Value> = stored.map_err(|_| Error::unexpected_response())?;
        let documented = |(key, value): (String, Value)| {
            let (name, suffix) = key.split_at(key.trim_end_matches(DIGEST_SUFFIX).len());
            let Some(option) = self.list.option(name) else { return (key, value) };
            let spellings = option.alias.zip(value.as_str()).and_then(|(it, word)| it.value(word));
            (format!("{option}{suffix}"), spellings.map_or(value, |(_, keyword)| keyword.into()))
        };
        Ok(stored.into_iter().map(documented).collect())
    }

    fn check_preconditions(&self, input: &Input) -> Result<()> {
        let tag = self.tag();
        let matches = |header: &String| {
            let mut listed = header.split(',').map(str::trim);
            tag.as_ref().is_some_and(|tag| listed.any(|it| it == "*" || it == tag))
        };
        let fault = if !input.if_match.as_ref().is_none_or(matches) {
            "does not have the ETag in If-Match"
        } else if input.if_none_match.as_ref().is_some_and(|it| matches(&it.replace("W/", ""))) {
            "already exists"
        } else {
            return Ok(());
        };
        let message = format!("{} {} {fault}", self.list.name, quoted(&self.name));
        Err(Error::new(FailureCode::RevisionMismatch, &message, "read the entry again"))
    }

    /// Returns the options after a patch. A secret in any form replaces the digest of the old one.
    fn patched(&self, patch: &Value) -> Result<Value> {
        let mut options = self.options()?;
        let names = patch.as_object().into_iter().flat_map(Map::keys);
        for secret in names.filter_map(|it| self.list.option(it)?.secret()) {
            options.remove(&format!("{secret}{DIGEST_SUFFIX}"));
        }

        Ok(merge(options.into(), patch))
    }

    /// Returns the request that gives the entry these options, or deletes it if there are none.
    fn replacement(&self, input: &Input, options: &Value) -> Result<ChangeSettings> {
        if input.body.get("name").is_some_and(|it| *it != input.name && *it != self.name) {
            return Err(Error::invalid("name", "name differs from the name in the path"));
        }
        let line = |(key, value): (String, Value)| match toml::Value::try_from(value) {
            Ok(converted) => Ok(format!("{key} = {converted}\n")),
            Err(_) => {
                Err(Error::invalid(&key, &format!("{key} contains null or too large a number")))
            }
        };
        let text = options.as_object().cloned().map(|mut options| {
            options.insert("name".to_owned(), self.name.as_str().into());
            options.into_iter().map(line).collect::<Result<String>>()
        });
        let (name, text) =
            (format!("{}.{}", self.list.stored_name(), self.name), text.transpose()?);
        let mut note = if text.is_some() { name.clone() } else { format!("remove {name}") };
        note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
        Ok(ChangeSettings {
            note,
            settings: vec![Setting { name, rank: 0, text }],

            spares_users: input.query["keep_connected"] == true,
            // The daemon refuses the change if the entry is no longer the one that was judged here.
            read_revision: Some(self.revision),
            ..ChangeSettings::default()
        })
    }
}

fn all(list: &Section, caller: &Caller, input: &Input) -> Result {
    let after: String = cursor(input)?.unwrap_or_default();
    let request = ListSettings { list: list.stored_name().to_owned(), after, limit: ENTRIES_MAX };
    let found = *ask!(caller, ListSettings(request) => Settings)?;
    let entries: Vec<_> =
        found.settings.into_iter().map(|it| Entry::of(list, it, found.revision)).collect();
    let next = entries.get(ENTRIES_MAX as usize - 1).map(|last| &last.name);
    let shown = entries.iter().map(Entry::options).collect::<Result<Vec<_>>>()?;
    let ranks: Value = entries.iter().map(|it| (&it.name, it.rank)).collect();
    Ok(page(&json!({ "entries": shown, "ranks": ranks }), next))
}

fn get(list: &Section, caller: &Caller, input: &Input) -> Result {
    let entry = Entry::read(list, caller, &input.name)?;
    let tag = entry.tag().ok_or_else(|| entry.not_found())?;
    Ok(Reply { header: Some((hyper::header::ETAG, tag)), ..Reply::ok(&entry.options()?) })
}

/// Repeats a change, which reads the entry and writes it back, while other changes come between.
fn atomically(change: impl Fn() -> Result) -> Result {
    for _ in 1..ATTEMPTS_MAX {
        match change() {
            Err(error) if error.is(FailureCode::ConfigConflict) => {}
            outcome => return outcome,
        }
    }
    change()
}

fn patch(list: &Section, caller: &Caller, input: &Input) -> Result {
    let entry = Entry::read(list, caller, &input.name)?;
    if entry.text.is_none() {
        return Err(entry.not_found());
    }
    let mut request = entry.replacement(input, &entry.patched(&input.body)?)?;
    entry.check_preconditions(input)?;

    // A removal by name is deliberate.
    let removes = input.body.as_object().is_some_and(|it| it.values().any(Value::is_null));
    request.intent = removes.then(|| Intent { is_edit: true, ..Intent::default() });
    Ok(Reply::ok(&changes::send(caller, input, request)?))
}

/// Applies a JSON merge patch (RFC 7396). The parser of bodies limits its depth.
fn merge(target: Value, patch: &Value) -> Value {
    let Value::Object(changes) = patch else { return patch.clone() };
    let mut fields = if let Value::Object(fields) = target { fields } else { Map::new() };

    for (name, change) in changes {
        let old = fields.remove(name).unwrap_or_default();
        if !change.is_null() {
            fields.insert(name.clone(), merge(old, change));
        }
    }
    fields.into()
}

fn replace(list: &Section, caller: &Caller, input: &Input) -> Result {
    let entry = Entry::read(list, caller, &input.name)?;
    if entry.text.is_none() && input.body.is_null() {
        return Err(entry.not_found());
    }
    let request = entry.replacement(input, &input.body)?;
    entry.check_preconditions(input)?;

    let result = changes::send(caller, input, request)?;
    let is_created = entry.text.is_none() && !result.dry_run;
    let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(Reply { status, ..Reply::ok(&result) })
}

/// Answers the refresh of a declarative client such as Terraform, which could not tell from a
/// digest whether the cluster has its key. A faulty body only differs: the client may have recorded
/// it after a refused PUT, and must get past the refresh to send the correction.
fn compare(list: &Section, caller: &Caller, input: &Input) -> Result {
    let entry = Entry::read(list, caller, &input.name)?;
    let body = crate::input::checked(input.body.clone(), &schema::entry(list));
    let plan = body.and_then(|body| entry.replacement(input, &body)).and_then(|request| {
        ask!(caller, ChangeSettings(ChangeSettings { plan: true, ..request }) => SettingsPlan)
    });
    let is_equal = match plan {
        Ok(plan) => plan.changes.is_empty(),
        Err(error) if matches!(error.status.as_u16(), 400 | 409 | 422) => false,
        Err(error) => return Err(error),
    };
    let mut shown = entry.options()?;
    if is_equal {
        shown = input.body.as_object().cloned().unwrap_or_default();
        shown.retain(|name, _| list.option(name).is_none_or(|it| it.secret().is_none()));
    } else {
        shown.insert("differs".to_owned(), true.into());
    }
    Ok(Reply::ok(&shown))
}
