//! Parses YAML into a tree of values with their positions.
//!
//! The tree keeps scalars verbatim and retains duplicate keys, because a scalar's meaning depends
//! on its key and all errors are reported together later. Only syntax errors and exceeded limits
//! fail here.
//!
//! Memory and time are linear in the size of the file: aliases share their anchor's value.

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span};
use std::collections::HashMap;
use std::rc::Rc;

use super::error::{ConfigError, ConfigErrors, Position};
use super::scalar::find_invisible;

/// Maximum nesting depth of mappings and lists.
const MAX_DEPTH: usize = 64;

/// Maximum number of values that aliases may expand to. Without it, a few lines could take hours to
/// process.
const MAX_ALIASED_VALUES: usize = 10_000_000;

/// A string counts as one additional value per this many bytes, since each use may copy it.
const BYTES_PER_VALUE: usize = 16;

/// The remedy for `${NAME}`.
pub(crate) const NO_VARIABLES: &str =
    "variables are not expanded: write the value, or generate the file with `envsubst`";

/// A value and its position in the file.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) value: Value,
    pub(crate) at: Position,
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// An unquoted scalar, which may be empty.
    Plain(Rc<str>),
    /// A quoted scalar, or one tagged `!!str`.
    Quoted(Rc<str>),
    List(Rc<Vec<Node>>),
    Map(Rc<Vec<(Node, Node)>>),
}

impl Value {
    /// Returns the text of a scalar, or `None` for a list or mapping.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Plain(text) | Self::Quoted(text) => Some(text),
            Self::List(_) | Self::Map(_) => None,
        }
    }

    pub(crate) fn is(&self, word: &str) -> bool {
        self.text() == Some(word)
    }

    /// Returns whether the value is `keyword`, ignoring case.
    pub(crate) fn is_keyword(&self, keyword: &str) -> bool {
        self.text().is_some_and(|text| text.eq_ignore_ascii_case(keyword))
    }

    /// Returns whether the value is YAML's null, which includes an empty value.
    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Plain(text) if ["", "~", "null", "Null", "NULL"].contains(&&**text))
    }

    /// Returns whether the value is an unquoted `true` or `false`.
    pub(crate) fn is_boolean(&self) -> bool {
        let words = ["true", "True", "TRUE", "false", "False", "FALSE"];
        matches!(self, Self::Plain(text) if words.contains(&&**text))
    }

    /// Returns whether the value is valid for a merge key (`<<`): a mapping or a list of mappings.
    pub(crate) fn is_mergeable(&self) -> bool {
        match self {
            Self::List(list) => list.iter().all(|item| matches!(item.value, Self::Map(_))),
            value => matches!(value, Self::Map(_)) || value.is_null(),
        }
    }

    /// Names the value's type for error messages.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            _ if self.is_null() => "an empty value",
            _ if self.is_boolean() => "a boolean",
            Self::Plain(text) if text.parse::<f64>().is_ok() => "a number",
            Self::Plain(_) | Self::Quoted(_) => "a string",
            Self::List(_) => "a list",
            Self::Map(_) => "a mapping",
        }
    }

    /// Returns a mapping's own entries, followed by those merged with `<<`. For equal keys, the
    /// first takes precedence.
    pub(crate) fn entries(&self) -> Vec<&(Node, Node)> {
        let mut entries = Vec::new();
        self.collect(&mut entries);
        entries
    }

    fn collect<'a>(&'a self, entries: &mut Vec<&'a (Node, Node)>) {
        let Self::Map(map) = self else { return };
        entries.extend(map.iter().filter(|(key, _)| !key.value.is("<<")));

        for (_, from) in map.iter().filter(|(key, _)| key.value.is("<<")) {
            match &from.value {
                Self::List(groups) => {
                    for group in groups.iter() {
                        group.value.collect(entries);
                    }
                }
                group => group.collect(entries),
            }
        }
    }
}

/// Parses a YAML document. An empty document is an empty mapping.
///
/// # Errors
/// The text is not valid YAML, contains several documents, or exceeds the limits on nesting or
/// aliases.
pub(crate) fn read(text: &str) -> Result<Node, ConfigErrors> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        anchors: HashMap::new(),
        alias_budget: MAX_ALIASED_VALUES,
    };
    let (at, problem) = match reader.document() {
        Ok(root) => return Ok(root),
        Err(error) => error,
    };

    // The parser often reports only a symptom, so look for the real cause.
    let error = stray_marker(text)
        .or_else(|| invisible_character(text, at))
        .or_else(|| unquoted_variable(text, at))
        .unwrap_or_else(|| {
            file_error(at, &format!("not valid YAML: {problem}"), "correct the syntax")
        });
    Err(ConfigErrors { path: None, errors: vec![error], omitted_count: 0 })
}

/// Creates an error that concerns no particular key.
fn file_error(at: Position, problem: &str, remedy: &str) -> ConfigError {
    ConfigError::new("", Some(at), problem, remedy)
}

/// Finds the first Markdown fence or conflict marker.
fn stray_marker(text: &str) -> Option<ConfigError> {
    for (line, text) in (1_u64..).zip(text.lines()) {
        let at = Position { line, column: 1 };
        if text.starts_with("```") {
            let remedy = format!("remove the line `{}`", text.trim_end());
            return Some(file_error(at, "unexpected Markdown code fence", &remedy));
        }
        if matches!(text.split(' ').next(), Some("<<<<<<<" | ">>>>>>>")) {
            let remedy = "keep one of the two versions, and remove the lines with <<<, === and >>>";
            return Some(file_error(at, "unresolved merge conflict", remedy));
        }
    }
    None
}

/// Finds an invisible character near a syntax error. It may be up to 20 lines above the error,
/// since the parser can run past it.
fn invisible_character(text: &str, error_at: Position) -> Option<ConfigError> {
    let nearby_lines = error_at.line.saturating_sub(20)..=error_at.line;
    let mut nearest = None;
    for (line, text) in (1_u64..).zip(text.lines()) {
        // Invisible characters are harmless in comments.
        if nearby_lines.contains(&line)
            && !text.starts_with('#')
            && let Some(code) = text.split(" #").next()
            && let Some((column, name)) = find_invisible(code)
        {
            nearest = Some((Position { line, column: column as u64 + 1 }, name));
        }
    }

    let (at, name) = nearest?;
    let remedy = "replace it with a plain space, or remove it";
    Some(file_error(at, &format!("unexpected {name}"), remedy))
}

/// Finds `${NAME}` at a syntax error. Inside `{}` or `[]`, YAML parses its braces as syntax.
fn unquoted_variable(text: &str, error_at: Position) -> Option<ConfigError> {
    let line = text.lines().nth(to_index(error_at.line)?)?;
    let (before, _) = line.split(" #").next()?.split_once("${")?;
    let at = Position { line: error_at.line, column: before.chars().count() as u64 + 1 };
    if at.column > error_at.column {
        return None;
    }

    let remedy = format!("{NO_VARIABLES}. If it is meant for a shell, put the argument in quotes");
    Some(file_error(at, "`${` is not valid YAML here", &remedy))
}

/// Replaces the remedy of each error whose value begins with a variable.
pub(crate) fn explain_variables(text: &str, errors: &mut [ConfigError]) {
    let lines: Vec<&str> = text.lines().collect();
    for error in errors {
        if let Some(at) = error.at
            && first_character(&lines, at) == Some('$')
        {
            NO_VARIABLES.clone_into(&mut error.remedy);
        }
    }
}

/// Returns the first character of the value at `at`, after any quotes.
fn first_character(lines: &[&str], at: Position) -> Option<char> {
    let line = lines.get(to_index(at.line)?)?;
    line.chars().skip(to_index(at.column)?).find(|c| !matches!(c, '"' | '\''))
}

/// Converts a 1-based line or column number to an index.
fn to_index(number: u64) -> Option<usize> {
    usize::try_from(number.checked_sub(1)?).ok()
}

/// Rephrases the parser's most common messages in terms of the likely mistake.
fn explain_syntax_error(problem: &str) -> &str {
    let indentation = "inconsistent indentation";
    let explanations = [
        ("printable", "unprintable character"),
        ("expected key", indentation),
        ("expected '-'", indentation),
        ("expected <document start>", indentation),
        ("tab", "tabs are not allowed; indent with spaces"),
        ("escape", "`\\` starts an escape sequence inside double quotes; use single quotes"),
        ("anchor", "a string that begins with `*` or `&` needs quotes"),
        ("simple key", "missing `: ` (colon and space) after a key on this line or above"),
        (
            "mapping values are not allowed",
            "this line is indented too far, the previous line is missing `: `, or a string that contains `: ` needs quotes",
        ),
        ("quoted scalar", "missing closing quote, or extra text after it"),
        ("placement of ':'", "unexpected `:`, possibly after a missing `]` or `}`"),
        ("or ']'", "missing closing `]`"),
        ("or '}'", "missing closing `}`"),
    ];

    for (pattern, explanation) in explanations {
        if problem.contains(pattern) {
            return explanation;
        }
    }
    problem
}

type SyntaxError = (Position, String);

struct Reader<'a> {
    parser: Parser<'a, saphyr_parser::StrInput<'a>>,
    /// Each anchor's value and its expanded size.
    anchors: HashMap<usize, (Node, usize)>,
    /// The number of values that aliases may still expand to.
    alias_budget: usize,
}

impl<'a> Reader<'a> {
    fn document(&mut self) -> Result<Node, SyntaxError> {
        let empty = Value::Map(Rc::default());
        let mut root = Node { value: empty, at: Position { line: 1, column: 1 } };
        let mut documents = 0;

        loop {
            let (event, at) = self.next()?;
            match event {
                Event::StreamEnd => return Ok(root),
                Event::StreamStart | Event::DocumentEnd | Event::Nothing => {}
                Event::DocumentStart(_) if documents > 0 => {
                    return Err((at, String::from("unexpected second document")));
                }
                Event::DocumentStart(_) => documents += 1,
                event => {
                    let (document, _) = self.node(event, at, 0)?;
                    if !document.value.is_null() {
                        root = document;
                    }
                }
            }
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, Position), SyntaxError> {
        match self.parser.next_event() {
            Some(Ok((event, Span { start, .. }))) => Ok((event, position(&start))),
            Some(Err(error)) => {
                Err((position(error.marker()), explain_syntax_error(error.info()).to_owned()))
            }
            None => Ok((Event::StreamEnd, Position { line: 1, column: 1 })),
        }
    }

    /// Parses the value that starts with `event`, and returns it with its expanded size.
    fn node(
        &mut self,
        event: Event<'a>,
        at: Position,
        depth: usize,
    ) -> Result<(Node, usize), SyntaxError> {
        if depth > MAX_DEPTH {
            return Err((at, format!("nested more than {MAX_DEPTH} levels deep")));
        }

        let mut size: usize = 1;
        let (value, anchor) = match event {
            Event::Scalar(text, style, id, tag) => {
                let is_string = match tag {
                    Some(tag) => tag.is_yaml_core_schema() && tag.suffix == "str",
                    None => style != ScalarStyle::Plain,
                };
                size += text.len() / BYTES_PER_VALUE;
                let kind = if is_string { Value::Quoted } else { Value::Plain };
                (kind(text.into()), id)
            }
            Event::SequenceStart(id, _) => {
                let mut list = Vec::new();
                loop {
                    let (item, item_size) = match self.next()? {
                        (Event::SequenceEnd, _) => break,
                        (event, at) => self.node(event, at, depth + 1)?,
                    };
                    size = size.saturating_add(item_size);
                    list.push(item);
                }
                (Value::List(Rc::new(list)), id)
            }
            Event::MappingStart(id, _) => {
                let mut map = Vec::new();
                loop {
                    let (key, key_size) = match self.next()? {
                        (Event::MappingEnd, _) => break,
                        (event, at) => self.node(event, at, depth + 1)?,
                    };
                    let (event, at) = self.next()?;
                    let (value, value_size) = self.node(event, at, depth + 1)?;
                    size = size.saturating_add(key_size).saturating_add(value_size);
                    map.push((key, value));
                }
                (Value::Map(Rc::new(map)), id)
            }
            Event::Alias(id) => {
                let Some((node, expanded_size)) = self.anchors.get(&id) else {
                    return Err((at, String::from("an alias refers to its own anchor")));
                };
                let Some(alias_budget) = self.alias_budget.checked_sub(*expanded_size) else {
                    return Err((at, String::from("aliases expand to too many values")));
                };
                self.alias_budget = alias_budget;
                return Ok((Node { value: node.value.clone(), at }, *expanded_size));
            }
            _ => return Err((at, String::from("missing value"))),
        };

        let node = Node { value, at };
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), size));
        }
        Ok((node, size))
    }
}

fn position(marker: &Marker) -> Position {
    Position { line: marker.line() as u64, column: marker.col() as u64 + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(node: &Node) -> &[(Node, Node)] {
        match &node.value {
            Value::Map(map) => map,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn keeps_scalars_positions_and_duplicates() {
        let root = read("a: -0\nb:\n  - x\n  - 250ms\na: {c: null, d: no, e: '7'}\n").unwrap();
        let root = pairs(&root);
        assert_eq!(root.len(), 3);
        assert!(matches!(&root[0].1.value, Value::Plain(text) if **text == *"-0"));
        assert_eq!(root[0].1.at, Position { line: 1, column: 4 });
        assert!(matches!(&root[1].1.value, Value::List(list)
            if list.len() == 2 && list[1].at == Position { line: 4, column: 5 }));
        assert_eq!(root[2].0.at, Position { line: 5, column: 1 });
        let inner = pairs(&root[2].1);
        assert!(inner[0].1.value.is_null() && inner[1].1.value.is("no"));
        assert!(matches!(&inner[2].1.value, Value::Quoted(text) if **text == *"7"));
    }

    #[test]
    fn empty_document_is_empty_mapping() {
        assert!(pairs(&read("").unwrap()).is_empty());
        assert!(pairs(&read("# only a comment\n").unwrap()).is_empty());
    }

    /// The YAML specification forbids these, but released nodes accept them.
    #[test]
    fn lenient_syntax_keeps_parsing() {
        for text in ["labels: {python: >=3.8}\n", "command:\n  - 'echo a\n  b'\n"] {
            assert_eq!(pairs(&read(text).unwrap()).len(), 1, "{text}");
        }
    }

    #[test]
    fn syntax_error_has_position() {
        let errors = read("a: 1\nb: [1, 2\nc: 3\n").unwrap_err();
        assert!(errors.errors[0].at.is_some_and(|at| at.line >= 2), "{errors}");
        assert!(errors.to_string().contains("not valid YAML"), "{errors}");
    }

    #[test]
    fn common_mistakes_are_explained() {
        for (text, expected) in [
            ("voters:\n  - a\n - b\n", "inconsistent indentation"),
            ("voters: [a]\n  hosts: {}\n", "inconsistent indentation"),
            ("voters:\n\t- a\n", "tabs"),
            ("hosts:\n  a: address: 1.2.3.4\n", "needs quotes"),
            ("hosts:\n  a:\n    address 1.2.3.4\n    port: 1\n", "is missing `: `"),
            ("voters: [a]\ncluster:foo\n", "missing `: `"),
            (" voters: [a]\ncluster: x\n", "inconsistent indentation"),
            ("data_dir: \"C:\\data\"\n", "single quotes"),
            ("hooks: {on_gain: [ls, *.txt]}\n", "needs quotes"),
            ("cluster: \"x\n", "closing quote"),
            ("voters: [a, b\nhosts: {}\n", "missing `]`"),
            ("voters: [a, b\n", "closing `]`"),
            ("hosts:\n  a: {address: 1.2.3.4\n", "closing `}`"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    /// The parser's own messages for these mistakes are misleading.
    #[test]
    fn stray_text_is_reported_with_position() {
        for (text, expected, line, column) in [
            ("```yaml\nvoters: [a]\n```\n", "remove the line `", 1, 1),
            ("a: 1\n<<<<<<< HEAD\nb: 1\n=======\nb: 2\n>>>>>>> x\n", "merge conflict", 2, 1),
            ("a:\n  b:\u{a0} 15\n  c: 60\n", "no-break space (U+00A0)", 2, 5),
            ("a:\u{a0}b\n\n# c\u{a0}d\nc:\n  - x\n", "no-break space (U+00A0)", 1, 3),
            ("a: x\0\n", "unprintable character", 1, 5),
        ] {
            let errors = read(text).unwrap_err();
            assert!(errors.to_string().contains(expected), "{text:?}: {errors}");
            assert_eq!(errors.errors[0].at, Some(Position { line, column }), "{errors}");
        }
    }

    #[test]
    fn aliases_and_merge_keys() {
        let root = read("a: &x {b: 1, c: 2}\nd: *x\ne: {<<: *x, c: 3}\nf: {<<: [*x, {g: 4}]}\n");
        let root = root.unwrap();
        let keys = |index: usize| {
            let text = |node: &Node| node.value.text().unwrap().to_owned();
            let entries = pairs(&root)[index].1.value.entries();
            entries.iter().map(|(key, value)| text(key) + &text(value)).collect::<Vec<_>>()
        };
        assert_eq!(keys(1), ["b1", "c2"]);
        assert_eq!(keys(2), ["c3", "b1", "c2"], "the first c takes precedence");
        assert_eq!(keys(3), ["b1", "c2", "g4"]);
    }

    #[test]
    fn expansion_is_bounded() {
        let mut text = String::from("a0: &a0 [1, 1, 1, 1, 1, 1, 1, 1, 1]\n");
        for level in 1..15 {
            let before = format!("*a{}, ", level - 1).repeat(9);
            text.push_str(&format!("a{level}: &a{level} [{before}]\n"));
        }
        assert!(read(&text).unwrap_err().to_string().contains("too many values"));
        assert!(read(&"[".repeat(100_000)).is_err());
        let error = read("a: &x [*x]").unwrap_err().to_string();
        assert!(error.contains("its own anchor"), "{error}");
        assert!(read("a: 1\n---\nb: 2\n").unwrap_err().to_string().contains("second document"));
    }
}
