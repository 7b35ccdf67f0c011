//! The typed confirmation of commands that are unsafe unless certain machines are off.

use std::io::{self, BufRead as _, Write as _};

use crate::exit::Failure;

/// Requires the names of the `lost` machines to be repeated, either in `confirmed` or after
/// `prompt`.
pub(super) fn confirm_off(
    lost: &[String],
    confirmed: &[String],
    prompt: &str,
) -> Result<(), Failure> {
    let sorted = |names: &[String]| {
        let mut names = names.to_vec();
        names.sort_unstable();
        names
    };
    let mut typed = confirmed.to_vec();
    if typed.is_empty() {
        eprint!("{prompt}");
        let _ = io::stderr().flush();
        let mut line = String::new();
        let _ = io::stdin().lock().read_line(&mut line);
        typed = line
            .split([' ', ',', '\n'])
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect();
    }
    if sorted(&typed) == sorted(lost) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "the names do not match; nothing has changed. In a script, confirm with \
         `--yes-these-are-off {}`",
        lost.join(",")
    )))
}
