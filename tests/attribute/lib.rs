//! The `#[test]` attribute of the harness in `tests/support/harness.rs`.
//!
//! `#[macro_use] extern crate ringrift_test;` replaces the built-in `#[test]` attribute throughout
//! a crate. Tests are written as usual and register themselves, so there is no list to maintain.

use proc_macro::{TokenStream, TokenTree};

/// The parts of `.ci/run` that select tests by this attribute. Nothing would run any other.
const PARTS: [&str; 8] = [
    "arm64",
    "docker",
    "hung-programs",
    "next-version",
    "real-time",
    "recipes",
    "rollout-times",
    "systemd",
];

/// Registers a test function. `#[ignore = ".."]` works as it does with the built-in attribute.
///
/// `#[test(part = "NAME")]` leaves the test to that part of `.ci/run`.
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, mut function: TokenStream) -> TokenStream {
    let tokens: Vec<TokenTree> = function.clone().into_iter().collect();
    let name = tokens.iter().skip_while(|token| token.to_string() != "fn").nth(1);
    let name = name.expect("#[test] must be applied to a function");
    let reason = tokens.iter().find_map(|token| {
        let TokenTree::Group(attribute) = token else { return None };
        let mut words = attribute.stream().into_iter().map(|word| word.to_string());
        let ignored = words.next().is_some_and(|word| word == "ignore");
        ignored.then(|| words.nth(1).expect("a reason is required: #[ignore = \"..\"]"))
    });
    let ignored = reason.map_or("None".to_owned(), |reason| format!("Some({reason})"));
    let arguments: Vec<String> = arguments.into_iter().map(|word| word.to_string()).collect();
    let part = match arguments.as_slice() {
        [] => "None".to_owned(),
        [key, equals, part] if key == "part" && equals == "=" => {
            assert!(PARTS.contains(&part.trim_matches('"')), "the part must be one of {PARTS:?}");
            format!("Some({part})")
        }
        _ => panic!("expected #[test] or #[test(part = \"NAME\")]"),
    };
    let registration = format!(
        "::support::harness::submit!(::support::harness::Test {{
            name: concat!(module_path!(), \"::{name}\"),
            ignored: {ignored},
            part: {part},
            function: {name},
        }});"
    );
    function.extend(registration.parse::<TokenStream>().expect("valid tokens"));
    function
}
