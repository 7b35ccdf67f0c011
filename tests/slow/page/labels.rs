//! The labels of members.

use super::{assert_readable, open, start_cluster};

#[test]
fn labels_are_shown_as_text() {
    let markup = "note=<img src=x onerror=alert(1)>";
    let long = format!("path={}", "x".repeat(300));
    let (cluster, browser) = start_cluster(|command| {
        command.args(["--label", markup, "--label", &long]);
    });
    open(&cluster, &browser, 4);
    browser.wait("document.querySelectorAll('#voters .labels .tag').length === 10");
    assert_eq!(browser.evaluate("document.querySelector('.labels .tag').textContent"), markup);
    assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0);
    assert_readable(&browser, "labels");
}
