//! The status page with hundreds of members.

use super::browser::Browser;
use super::{assert_readable, open, start_cluster};

/// Adds 250 fake observers to the node's responses.
const FAKE_OBSERVERS: &str = r#"(() => {
  const realFetch = window.fetch, count = 250;
  const state = index => index === 77 ? "suspect" : index === 101 || index === 102 ? "dead" : "alive";
  const name = index => `gpu-node-${String(index).padStart(3, "0")}`;
  window.fetch = async (path, options) => {
    const response = await realFetch(path, options);
    if (path !== "/members" && path !== "/status") return response;
    const body = await response.json();
    for (let index = 0; index < count; index += 1) {
      if (path === "/members") {
        const template = body.members.find(member => !member.is_self && member.state === "alive");
        if (template) body.members.push({ ...template, node_id: name(index), state: state(index), rtt_ms: 1 + index / 7, suspicion: null });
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
    browser.wait("document.querySelectorAll('#others tr').length === 12");
    assert_eq!(
        visible_observers(&browser)[..4],
        ["gpu-node-077", "gpu-node-101", "gpu-node-102", "gpu-node-000"]
    );
    assert!(browser.text("others-about").contains("1 suspect, 2 dead, 247 alive"));
    assert!(browser.text("alive").starts_with("252 of 255"), "{}", browser.text("alive"));
    assert_readable(&browser, "crowd");
    let search = |text: &str| {
        browser.evaluate(&format!(
            "(() => {{ const field = document.getElementById('find'); field.value = '{text}'; \
             field.dispatchEvent(new Event('input')); }})()"
        ));
    };
    search("NODE-24");
    assert_eq!(visible_observers(&browser).len(), 10);
    assert_eq!(browser.text("found"), "10 of 250");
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
