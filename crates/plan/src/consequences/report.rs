//! Gathers the subjects of equal consequences into a bounded number of findings.

use holdfast_api::{Finding, FindingCode, SUBJECTS_MAX, Severity, quoted};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of findings with one code and severity that a preview describes. One more
/// finding summarizes the rest.
const FINDINGS_PER_KIND_MAX: usize = 10;
/// The maximum number of subjects that a finding's sentence names.
const NAMES_SHOWN: usize = 3;

/// One consequence for one subject.
pub(super) struct Consequence {
    pub(super) code: FindingCode,
    pub(super) severity: Severity,
    /// The affected entry or peer, such as `user.ann`.
    pub(super) subject: String,
    /// The rest of a sentence that begins with the subject and "will" or "may".
    pub(super) predicate: String,
    pub(super) is_certain: bool,
    pub(super) remedy: &'static str,
}

#[derive(Debug, Default)]
pub(super) struct Report(BTreeMap<(FindingCode, Severity), Kind>);

/// The consequences with one code and severity.
#[derive(Debug, Default)]
struct Kind {
    by_predicate: BTreeMap<String, Subjects>,
    /// The subjects of the predicates that exceed the limit.
    rest: Subjects,
}

#[derive(Debug, Default)]
struct Subjects {
    certain: BTreeSet<String>,
    uncertain: BTreeSet<String>,
    remedy: &'static str,
}

impl Report {
    pub(super) fn add(&mut self, consequence: Consequence) {
        let Consequence { code, severity, subject, predicate, is_certain, remedy } = consequence;
        let Kind { by_predicate, rest } = self.0.entry((code, severity)).or_default();
        let has_room =
            by_predicate.len() < FINDINGS_PER_KIND_MAX || by_predicate.contains_key(&predicate);
        let subjects = if has_room { by_predicate.entry(predicate).or_default() } else { rest };

        if severity != Severity::Note {
            subjects.remedy = remedy;
        }
        if is_certain {
            subjects.uncertain.remove(&subject);
            subjects.certain.insert(subject);
        } else if !subjects.certain.contains(&subject) {
            subjects.uncertain.insert(subject);
        }
    }

    /// Returns the findings, in a time that does not depend on the number of subjects.
    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.0.iter().flat_map(|(&(code, severity), kind)| {
            let described = kind.by_predicate.iter().map(|(text, all)| (text.as_str(), all));
            let all = described.chain([(summary_of(code), &kind.rest)]);
            all.flat_map(move |(predicate, subjects)| subjects.findings(code, severity, predicate))
        })
    }
}

impl Subjects {
    fn findings(
        &self,
        code: FindingCode,
        severity: Severity,
        predicate: &str,
    ) -> impl Iterator<Item = Finding> {
        let both = [(&self.certain, false), (&self.uncertain, true)].into_iter();
        both.filter(|(all, _)| !all.is_empty()).map(move |(all, is_uncertain)| {
            let verb = if is_uncertain { "may" } else { "will" };
            let what = format!("{} {verb} {predicate}", listed(all));
            Finding {
                is_uncertain,
                subjects: all.iter().take(SUBJECTS_MAX).cloned().collect(),
                more_subjects: all.len().saturating_sub(SUBJECTS_MAX) as u64,
                ..Finding::new(code, severity, what, self.remedy)
            }
        })
    }
}

const fn summary_of(code: FindingCode) -> &'static str {
    match code {
        FindingCode::LoginMoves => "get another connection at the next login",
        FindingCode::LoginLost => "be refused at the next login",
        FindingCode::AccessWidened => "get more access",
        FindingCode::InsideAddressesTaken => "get addresses of the inside network",
        FindingCode::ServerUnreachable => "be unable to reach further servers",
        _ => "share addresses with other connections, or lose them",
    }
}

/// Names the first subjects, and counts the others.
fn listed(subjects: &BTreeSet<String>) -> String {
    let name = |subject: &String| match subject.split_once('.') {
        Some(("connection", name)) => format!("peers of connection {}", quoted(&name)),
        Some(("user", name)) => format!("user {}", quoted(&name)),
        // An identity is already escaped.
        Some(("peer", identity)) => format!("peer \"{identity}\""),
        _ => subject.clone(),
    };

    let mut names: Vec<String> = subjects.iter().take(NAMES_SHOWN).map(name).collect();
    if subjects.len() > NAMES_SHOWN {
        names.push(format!("{} more", subjects.len() - NAMES_SHOWN));
    }
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consequences_for_many_users_are_summarized_and_counted() {
        let mut report = Report::default();
        for number in 0..1_000 {
            report.add(Consequence {
                code: FindingCode::LoginLost,
                severity: Severity::Hazard,
                subject: format!("user.{number:03}"),
                predicate: format!("lose {}", number / 5),
                is_certain: true,
                remedy: "",
            });
        }

        let findings: Vec<_> = report.findings().collect();
        assert_eq!(findings.len(), FINDINGS_PER_KIND_MAX + 1);
        assert_eq!(
            findings[0].what,
            r#"user "000", user "001", user "002" and 2 more will lose 0"#
        );
        let counts = findings.iter().map(|it| it.subjects.len() as u64 + it.more_subjects);
        assert_eq!(counts.sum::<u64>(), 1_000);
    }
}
