//! Reads facts from the notes of revisions, which is the only form in which some stored revisions
//! have them. These texts are a stored format.

use crate::Revision;

impl Revision {
    /// Returns whether an operator's rollback made this revision.
    #[must_use]
    pub fn was_rollback(&self) -> bool {
        self.is_rollback.unwrap_or_else(|| self.note.starts_with("rollback to revision"))
    }

    /// Returns whether `holdfast cluster invite` replaced a machine's own address in this revision. The
    /// `holdfast init` of earlier releases stored that address like a floating one.
    #[must_use]
    pub fn left_machine_address(&self) -> bool {
        self.note.starts_with("floating address ")
    }
}

#[cfg(test)]
mod tests {
    use crate::Revision;

    #[test]
    fn note_marks_a_rollback_only_in_a_revision_that_was_stored_without_the_flag() {
        let flags = [None, Some(false), Some(true)];
        for (note, by_text) in [("rollback to revision 3", true), ("undo", false)] {
            let revision =
                |is_rollback| Revision { is_rollback, note: note.into(), ..Default::default() };
            assert_eq!(flags.map(|it| revision(it).was_rollback()), [by_text, false, true]);
        }
    }
}
