//! The status page with a fleet of workers.

use super::browser::Browser;
use super::{assert_readable, open, start_cluster};

/// Adds 250 fake observers to the node's responses.
const FAKE_OBSERVERS: &str = r#"(() => {
  const realFetch = window.fetch, count = 250;
  const state = index => index === 77 ? "suspect" : index === 101 || index === 102 ? "dead" : "alive";
  const name = index => `gpu-node-${index}`;
  window.fetch = async (path, options) => {
    const response = await realFetch(path, options);
    if (path !== "/members" && path !== "/status") return response;
    const body = await response.json();
    for (let index = 0; index < count; index += 1) {
      if (path === "/members") {
        const template = body.members.find(member => !member.is_self && member.state === "alive");
        const labels = { gpu: "h100", rack: `r${index % 4}` };
        const own = { node_id: name(index), address: `10.0.0.${index}:8770`, labels };
        if (template) {
          body.members.push({ ...template, ...own, state: state(index), rtt_ms: 1 + index / 7, suspicion: null });
        }
      } else {
        body.all_peers[name(index)] = { ...Object.values(body.all_peers)[0], host: `10.0.${index >> 8}.${index & 255}` };
      }
    }
    if (path === "/status") { body.total_peers += count; body.alive_peers += count - 3; body.suspect_peers += 1; body.dead_peers += 2; }
    return { ok: response.ok, status: response.status, json: async () => body };
  };
})()"#;

/// Evaluates to the names of the visible observers, in order.
const VISIBLE_OBSERVERS: &str =
    "[...document.querySelectorAll('#others tr')].map(row => row.querySelector('th').innerText)";

fn visible_observers(browser: &Browser) -> Vec<String> {
    let names = browser.evaluate(VISIBLE_OBSERVERS);
    let names = names.as_array().unwrap().iter();
    names.filter_map(|name| name.as_str().map(str::to_owned)).collect()
}

#[test]
fn large_observer_list_is_prioritized_and_searchable() {
    let (cluster, browser) = start_cluster(|_| {});
    browser.add_init_script(FAKE_OBSERVERS);
    open(&cluster, &browser, 0);
    browser.wait("document.querySelectorAll('#others tr').length === 50");
    let names = visible_observers(&browser);
    assert_eq!(names[..3], ["gpu-node-77", "gpu-node-101", "gpu-node-102"]);
    assert_eq!(names[3..], Vec::from_iter((0..47).map(|index| format!("gpu-node-{index}"))));
    assert!(browser.text("others-about").contains("1 suspect, 2 dead, 247 alive"));
    assert!(browser.text("alive").starts_with("252 of 255"), "{}", browser.text("alive"));
    assert_readable(&browser, "crowd");

    let above = "document.getElementById('others-section').previousElementSibling";
    assert_eq!(browser.evaluate(&format!("{above}.querySelector('h2').innerText")), "Voters");
    assert_eq!(browser.text("dead-others"), "2 non-voters are dead: gpu-node-101, gpu-node-102.");
    assert_eq!(browser.evaluate("!!document.querySelector('#lead:not(.none) #dead-others')"), true);

    let search = |text: &str| {
        browser.evaluate(&format!(
            "(() => {{ const field = document.getElementById('find'); field.value = '{text}'; \
             field.dispatchEvent(new Event('input')); }})()"
        ));
    };
    search("NODE-24");
    assert_eq!(visible_observers(&browser).len(), 11);
    assert_eq!(browser.text("found"), "11 of 250");
    search("10.0.0.42:");
    assert_eq!(visible_observers(&browser), ["gpu-node-42"]);
    let row = browser.text("others");
    assert!(row.contains("10.0.0.42:8770") && row.contains("rack=r2"), "{row}");
    search("nobody");
    assert_eq!(visible_observers(&browser), [""; 0]);
    search("");
    browser.evaluate("document.getElementById('all').click()");
    assert_eq!(visible_observers(&browser).len(), 200);
    assert_eq!(browser.text("more"), "and 50 more: /members");
    assert_eq!(browser.text("all"), "Show fewer");
    assert_readable(&browser, "crowd-all");
    // The expanded list stays expanded after the page refreshes its data.
    browser.evaluate("window.before = document.getElementById('heard').innerText");
    browser.wait("document.getElementById('heard').innerText !== window.before");
    assert_eq!(visible_observers(&browser).len(), 200);
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}
