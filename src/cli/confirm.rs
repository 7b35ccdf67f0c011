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
    let mut typed = if confirmed.is_empty() { read_names(prompt) } else { confirmed.to_vec() };
    typed.sort_unstable();
    let mut expected = lost.to_vec();
    expected.sort_unstable();
    if typed == expected {
        return Ok(());
    }

    Err(Failure::refused(format!(
        "the names do not match; nothing has changed. In a script, confirm with \
         `--yes-these-are-off {}`",
        lost.join(",")
    )))
}

fn read_names(prompt: &str) -> Vec<String> {
    eprint!("{prompt}");
    let _ = io::stderr().flush();

    let mut line = String::new();
    let _ = io::stdin().lock().read_line(&mut line);
    line.split([' ', ',', '\n']).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}
