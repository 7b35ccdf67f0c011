//! Reads the settings in the text of a systemd unit file or drop-in.
//!
//! Sections and continuation lines are not interpreted.

/// Returns the key and the value of each assignment, in order.
pub(crate) fn settings(text: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    text.lines()
        .filter(|line| !line.trim_start().starts_with(['#', ';']))
        .filter_map(|line| line.split_once('='))
        .map(|(key, value)| (key.trim(), value.trim()))
}

/// Returns each value of `ExecStart=`, including an empty one that resets the setting.
pub(crate) fn start_commands(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    settings(text).filter(|(key, _)| *key == "ExecStart").map(|(_, value)| value)
}

/// Returns whether an `ExecStart=` passes arguments to a program whose path ends with `program`.
pub(crate) fn starts_program(text: &str, program: &str) -> bool {
    let program = format!("{program} ");
    start_commands(text).any(|command| command.contains(&program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_start_commands() {
        let text =
            "ExecStartPre=/bin/a x\n#ExecStart=/bin/a x\nExecStart=\n ExecStart = /bin/ab x=1\n";
        assert_eq!(start_commands(text).collect::<Vec<_>>(), ["", "/bin/ab x=1"]);
        assert!(starts_program(text, "/ab"));
        assert!(!starts_program(text, "/a"));
    }
}
