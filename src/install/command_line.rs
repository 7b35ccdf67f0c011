//! Reads a unit's command line from the output of `systemctl show`.

use std::collections::BTreeMap;

/// Splits `text` into words, and removes quotes and backslashes as systemd does.
pub(super) fn split(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.get_or_insert_default().extend(characters.next()),
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            ' ' | '\t' | '\n' | '\r' if quote.is_none() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

/// Returns the words of an `ExecStart` property, in which `$NAME` expands to the words of a
/// variable, and `${NAME}` to its whole value.
pub(super) fn expand(command: &str, variables: &BTreeMap<String, String>) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    let mut arguments = Vec::new();
    for word in split(command) {
        if let Some(name) = word.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')) {
            arguments.push(value(name).to_owned());
        } else if let Some(name) = word.strip_prefix('$') {
            arguments.extend(split(value(name)));
        } else {
            arguments.push(word);
        }
    }
    arguments
}

/// Returns whether an `ExecStart` property starts the binary itself, rather than a wrapper that may
/// change its environment.
pub(super) fn is_direct(command: &str) -> bool {
    command.split_once(" ; argv[]=").is_some_and(|(path, _)| path.ends_with("ringrift-p2p"))
}

/// Splits an `ExecStart` property into the node's part and the command of `exec`, if there is one.
pub(super) fn split_off_work(command: &str) -> (&str, Option<&str>) {
    for (index, separator) in command.match_indices(" -- ") {
        if command[..index].contains(" exec") {
            return (&command[..index], Some(&command[index + separator.len()..]));
        }
    }
    (command, None)
}

/// Returns whether [`expand`] may get the node's own arguments wrong.
pub(super) fn is_unclear(command: &str, variables: &BTreeMap<String, String>) -> bool {
    for word in command.split(' ') {
        // systemd has already removed the quoting, so these characters are literal.
        if word.contains(['\\', '"', '\'']) {
            return true;
        }

        let Some(name) = word.strip_prefix('$') else { continue };
        // A variable that is not known here may come from a file that could not be read.
        if !variables.contains_key(name.trim_matches(['{', '}'])) {
            return true;
        }
    }
    false
}

/// Returns the values of a repeatable option.
pub(super) fn values_of(option: &str, arguments: &[String]) -> Vec<String> {
    let mut values = Vec::new();
    let mut arguments = arguments.iter().peekable();
    while let Some(argument) = arguments.next() {
        if argument == option {
            // `systemctl show` omits an empty argument, and ends the command line with `;`.
            let value = arguments.next_if(|next| !next.starts_with(['-', ';']));
            values.push(value.cloned().unwrap_or_default());
        } else if let Some((name, value)) = argument.split_once('=')
            && name == option
        {
            values.push(value.to_owned());
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_options_in_the_command_and_its_variables() {
        let variables = [("OPTIONS", r#"--label "a=x y" --label=b=it\'s"#), ("ONE", "c=1 2")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        for (command, expected) in [
            ("run $OPTIONS $UNSET --label ${ONE} ;", &["a=x y", "b=it's", "c=1 2"][..]),
            ("run --label  ; ignore_errors=no", &[""]),
            ("p2p exec -- docker run --label org.example=1 ;", &[]),
        ] {
            let arguments = expand(split_off_work(command).0, &variables);
            assert_eq!(values_of("--label", &arguments), expected, "{command}");
        }
    }
}
