//! The table of services.

use super::{assert_readable, open, start_cluster};
use support::NAMES;
use support::candidate::{Candidate, PASSING, failing};

#[test]
fn services_are_listed_and_reasons_stay_text() {
    let (cluster, browser) = start_cluster(|_| {});
    let markup = "<img src=x onerror=alert(1)> status 503";
    let addresses = ["10.0.0.100", "2001:db8:aaaa:bbbb:cccc:dddd:eeee:100"];
    let _web = [0, 1].map(|node| Candidate::start(&cluster, node, "web", &addresses, PASSING));
    let reason = format!("`{markup}`");
    let _api = [0, 1]
        .map(|node| Candidate::start(&cluster, node, "api", &["10.0.0.101"], failing(&reason)));
    open(&cluster, &browser, 4);
    browser
        .wait("document.querySelector('#problems .critical')?.innerText.includes('service api')");
    let rows = "[...document.querySelectorAll('#services tr')].map(row => row.innerText.replace(/\\s+/g, ' '))";
    let node = format!("({}|{})", NAMES[0], NAMES[1]);
    browser.wait(&format!("/^web 10.0.0.100 2001:\\S+ {node} passing to {node}/.test({rows}[1])"));
    browser.wait(&format!("{rows}[0].includes('down {markup} none')"));
    assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0);
    browser.wait("document.getElementById('ttl-note').innerText.includes('it must outlast')");
    assert_readable(&browser, "services");
    // Requests for jobs fail during an election.
    let mut errors = browser.errors();
    errors.retain(|error| !error.contains("/jobs"));
    assert!(errors.is_empty(), "{errors:#?}");
}
