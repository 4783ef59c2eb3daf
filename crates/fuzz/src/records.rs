use holdfast_cluster::{Command, State};

/// Decodes the fuzzer's input as an entry of the replicated log and as a snapshot, and checks that
/// each decoded value round-trips through its encoding.
pub(crate) fn records(bytes: &[u8]) {
    if let Ok(command) = Command::decode(bytes) {
        // A command that is too large for a log entry cannot have come from the log.
        if let Ok(written) = command.encode() {
            assert_eq!(Command::decode(&written), Ok(command));
        }
    }
    if let Ok(state) = State::restore(bytes) {
        let written = state.snapshot();
        assert_eq!(State::restore(&written), Ok(state));
    }
}
