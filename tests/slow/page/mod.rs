//! The status page at `/`, with real voters and headless Chromium.
//!
//! Set `PICTURES=DIRECTORY` to save screenshots in both themes and at several widths.

mod access;
mod browser;
mod commands;
mod jobs;
mod labels;
mod large_cluster;
mod leader_work;
mod proxied;
mod services;
mod unavailable;

use browser::Browser;
use std::path::Path;
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs;
use support::node::Node;
use support::{NAMES, wait_for};

/// The indices of all nodes.
const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// The indices of the nodes of a smaller cluster.
const THREE: [usize; 3] = [0, 1, 2];

/// Finds text with a contrast ratio below 4.5 (WCAG 2.2, AA).
const LOW_CONTRAST: &str = r#"(() => {
  const rgb = text => (text.match(/[\d.]+/g) || []).map(Number);
  const luminance = ([r, g, b]) => [r, g, b].map(value => value / 255)
    .map(value => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4)
    .reduce((sum, value, index) => sum + value * [0.2126, 0.7152, 0.0722][index], 0);
  const background = node => {
    for (let ancestor = node; ancestor; ancestor = ancestor.parentElement) {
      const color = rgb(getComputedStyle(ancestor).backgroundColor);
      if (color.length === 3 || color[3] > 0.99) return color;
    }
    return [255, 255, 255];
  };
  const found = [];
  for (const node of document.querySelectorAll("body *")) {
    const hasText = [...node.childNodes].some(child => child.nodeType === 3 && child.textContent.trim());
    if (!hasText || !node.checkVisibility() || node.disabled || ["SCRIPT", "STYLE", "OPTION"].includes(node.tagName)) continue;
    const [a, b] = [luminance(rgb(getComputedStyle(node).color)), luminance(background(node))];
    const contrast = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
    if (contrast < 4.5) found.push(`${node.tagName} ${node.className} "${node.textContent.slice(0, 30)}" ${contrast.toFixed(2)}`);
  }
  return found;
})()"#;

/// Finds text that overflows its card or cell or comes within 12 px of the next column, and
/// unrendered backticks.
const LAYOUT_FAULTS: &str = r#"(() => {
  const extent = cell => { const range = document.createRange(); range.selectNodeContents(cell); return range.getBoundingClientRect(); };
  const found = document.body.innerText.includes("`") ? ["a backtick"] : [];
  for (const node of document.querySelectorAll("section :is(p, dd, li, h1)")) {
    const card = node.closest("section"), edge = card.getBoundingClientRect().right - parseFloat(getComputedStyle(card).paddingRight);
    if (node.checkVisibility() && extent(node).right > edge + 1) found.push(`leaves its card: ${node.innerText}`);
  }
  for (const cell of document.querySelectorAll(".cards tbody tr > *")) {
    if (!cell.checkVisibility()) continue;
    const text = extent(cell), next = cell.nextElementSibling?.innerText && extent(cell.nextElementSibling);
    if (text.right > cell.getBoundingClientRect().right + 1) found.push(`overflows: ${cell.innerText}`);
    const isRightAligned = getComputedStyle(cell).textAlign === "right";
    if (isRightAligned && next && next.left - text.right < 12) found.push(`touches the next: ${cell.innerText}`);
  }
  return found;
})()"#;

/// Starts five voters with a lease that survives a busy machine, waits for a leader, and starts a
/// browser on their host.
fn start_cluster(configure: impl Fn(&mut std::process::Command)) -> (Cluster, Browser) {
    needs(&["chromium-headless-shell", "curl"]);
    let mut cluster = on_loopback(5, Timing { heartbeat_ms: 500, lease_ms: 4_000 });
    for node in ALL {
        let mut command = cluster.command(node);
        configure(&mut command);
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
    let browser = Browser::start(cluster.net(0), cluster.dir.path());
    (cluster, browser)
}

fn open(cluster: &Cluster, browser: &Browser, node: usize) {
    browser.open(&format!("http://{}/", cluster.http(node)));
    browser.wait("document.getElementById('state')?.innerText === 'Live'");
    let duplicate_ids = "[...document.querySelectorAll('[id]')].map(node => node.id).filter((id, index, all) => all.indexOf(id) !== index).join()";
    assert_eq!(browser.evaluate(duplicate_ids), "", "duplicate element IDs");
}

/// Starts three voters with leader work unless `work` is empty, and a browser. Returns the leader too.
fn start_three(mut cluster: Cluster, work: &[&str]) -> (Cluster, Browser, usize) {
    needs(&["chromium-headless-shell", "curl"]);
    for node in THREE {
        // If `Cluster::kill` hit a supervisor instead, the node would still respond while it stopped.
        let options = Node::named(NAMES[node]).exec(work).without_supervisor();
        cluster.start_with(node, cluster.command_of(node, options));
    }
    let (leader, _) = cluster.wait_agreed(&THREE);
    cluster.wait_settled();
    let browser = Browser::start(cluster.net(0), cluster.dir.path());
    (cluster, browser, leader)
}

fn enter_token(browser: &Browser, text: &str) {
    browser.evaluate(&format!(
        "(() => {{ const field = document.getElementById('token'); field.value = '{text}'; \
         field.dispatchEvent(new Event('input')); }})()"
    ));
}

/// Clicks a command's button once it is enabled, which opens the confirmation.
fn request_command(browser: &Browser, verb: &str) {
    let button = format!("document.querySelector('[data-verb={verb}]:enabled')");
    browser.wait(&format!("({button}?.click(), document.getElementById('ask').open)"));
}

fn confirm_command(browser: &Browser) {
    browser.evaluate("document.getElementById('ask-yes').click()");
}

fn run_command(browser: &Browser, verb: &str) {
    request_command(browser, verb);
    confirm_command(browser);
}

/// Returns an expression that is true if the page shows `node` as the leader.
fn shows_leader(node: usize) -> String {
    format!(
        "document.getElementById('leader').innerText.startsWith('{} is the leader')",
        NAMES[node]
    )
}

#[track_caller]
fn assert_readable(browser: &Browser, scene: &str) {
    for (width, name) in [(1280, "wide"), (800, "middle"), (360, "narrow")] {
        for scheme in ["light", "dark"] {
            browser.set_viewport(width, scheme);
            // On a phone, `innerWidth` grows with the content.
            let page_width = browser.evaluate("document.documentElement.scrollWidth");
            assert_eq!(page_width, width, "{scene} {name}: wider than the screen");
            assert_eq!(browser.evaluate(LAYOUT_FAULTS), serde_json::json!([]), "{scene} {name}");
            let low_contrast = browser.evaluate(LOW_CONTRAST);
            assert_eq!(
                low_contrast.as_array().map(Vec::len),
                Some(0),
                "{scene} {name} {scheme}: {low_contrast}"
            );
            if let Some(directory) = std::env::var_os("PICTURES") {
                browser.screenshot(
                    &Path::new(&directory).join(format!("{scene}-{name}-{scheme}.png")),
                );
            }
        }
    }
}

#[test]
fn page_tracks_leader_and_reports_lost_connection() {
    let (mut cluster, browser) = start_cluster(|_| {});
    let (leader, _) = cluster.wait_agreed(&ALL);
    let page_node = (leader + 1) % 5;
    open(&cluster, &browser, page_node);
    browser.wait(&shows_leader(leader));
    browser.wait("document.querySelectorAll('#voters tr').length === 5");
    browser.wait("document.querySelectorAll('#matrix tbody td').length === 25");
    browser.wait("document.querySelectorAll('#elections tr').length >= 1");
    // All voters reach each other. On a busy machine, the page may briefly show late or lost
    // messages.
    browser.wait("document.querySelectorAll('#matrix tbody td.deaf').length === 0");
    assert!(browser.text("quorum").starts_with("5 of 5"), "{}", browser.text("quorum"));
    assert_eq!(
        browser.evaluate("document.getElementById('locks-section').hidden"),
        true,
        "no lock is in use yet"
    );
    let holder = cluster.cli(page_node, &["lock", "nightly"]).args(["--", "sleep", "600"]).spawn();
    for script in ["exit 0", "exit 3"] {
        let mut job = cluster.cli(page_node, &["once", "--force", "backup"]);
        job.args(["--", "sh", "-c", script]).status().expect("failed to run command");
    }
    open(&cluster, &browser, page_node);
    browser.wait(
        "/^backup.*failed \\(exit 3\\)/s.test(document.getElementById('jobs').innerText.trim())",
    );
    browser.wait("document.getElementById('runs').textContent.includes('success')");
    let expected_row = format!("nightly {}", NAMES[page_node]);
    let row = "document.getElementById('locks').innerText.replace(/\\s+/g, ' ')";
    browser.wait(&format!("{row}.startsWith('{expected_row}')"));
    browser.wait("document.getElementById('problems').innerText.includes('The job backup')");
    assert_readable(&browser, "whole");
    let mut holder = holder.expect("failed to spawn");
    holder.kill().and_then(|()| holder.wait()).expect("failed to kill the lock holder");

    cluster.kill(leader);
    let survivors: Vec<usize> = ALL.into_iter().filter(|&node| node != leader).collect();
    let (successor, term) = cluster.wait_agreed(&survivors);
    browser.wait(&shows_leader(successor));
    browser.wait(&format!("document.getElementById('since').innerText.includes('{term}')"));
    browser.wait("document.querySelectorAll('#voters .state.dead').length === 1");
    let is_logged = format!(
        "document.getElementById('log').innerText.includes('{} is the leader in term')",
        NAMES[successor]
    );
    browser.wait(&is_logged);
    let mut errors = browser.errors();
    // Requests for jobs fail while the leader is down.
    let needs_leader = |error: &str| error.contains("/jobs");
    errors.retain(|error| !needs_leader(error));
    assert!(errors.is_empty(), "console errors: {errors:#?}");
    assert!(
        !browser.text("elections").contains("unknown to this node"),
        "{}",
        browser.text("elections")
    );
    assert_readable(&browser, "replaced");

    cluster.kill(page_node);
    browser.wait(
        "document.getElementById('state').innerText.startsWith('Connection lost. Last updated ')",
    );
    browser.wait("/^The last update was at \\d\\d:\\d\\d:\\d\\d, \\d+ s ago\\.$/.test(document.getElementById('lost-when').innerText)");
    // The stale lease is no longer displayed.
    assert!(browser.text("leader").ends_with(" was the leader at the last update"));
    assert_eq!(browser.text("lease"), "unknown");
    assert_readable(&browser, "lost");
    // The browser itself logs failed connections. There must be no other errors.
    let unexpected = browser
        .errors()
        .into_iter()
        .filter(|error| !error.contains("net::ERR_") && !needs_leader(error));
    assert_eq!(unexpected.collect::<Vec<_>>(), [""; 0]);
    cluster.start(page_node);
    browser.wait("document.getElementById('state').innerText === 'Live' && document.getElementById('lost').hidden");
}

#[test]
fn commands_need_confirmation_and_permission() {
    let (cluster, browser) = start_cluster(|_| {});
    let (leader, term) = cluster.wait_agreed(&ALL);
    // Choose a target other than the page's default.
    let target = if leader == 4 { 3 } else { 4 };
    open(&cluster, &browser, leader);
    browser.wait("document.querySelectorAll('#buttons button').length === 3");
    let request_transfer = format!(
        "document.getElementById('transfer-to').value = '{}', document.querySelector('[data-verb=transfer]').click()",
        NAMES[target]
    );
    browser.evaluate(&request_transfer);
    browser.wait("document.getElementById('ask').open && document.activeElement.id === 'ask-no'");
    assert_eq!(browser.text("ask-title"), format!("Transfer leadership to {}?", NAMES[target]));
    assert_readable(&browser, "asked");
    browser.evaluate("document.getElementById('ask-no').click()");
    browser.wait("!document.getElementById('ask').open");
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term), "a cancelled command had an effect");
    // On a busy machine, the target may not be ready.
    let mut attempts = 0;
    let result = loop {
        browser.evaluate(&request_transfer);
        browser.evaluate("document.getElementById('ask-yes').click()");
        browser.wait(
            "/is the leader in term|Rejected|Not confirmed|No response/.test(document.getElementById('said').innerText)",
        );
        let result = browser.text("said");
        attempts += 1;
        if attempts == 8 || !result.starts_with("Rejected") {
            break result;
        }
    };
    // The target may also fail to win in time. The voter with the next highest priority then wins,
    // and the page reports that.
    let winner = ALL
        .into_iter()
        .find(|&node| result.contains(&format!(". {} is the leader in term", NAMES[node])));
    let winner = winner.unwrap_or_else(|| panic!("{result}"));
    assert_ne!(winner, leader, "{result}");
    assert!(winner == target || result.contains("did not win the election in time"), "{result}");
    let target = winner;
    browser.wait(&shows_leader(target));
    assert_eq!(cluster.wait_agreed(&ALL).0, target);
    // As a follower, the node offers only its own drain and a link to the leader.
    browser.wait("document.querySelectorAll('#buttons button').length === 1");
    let has_link = format!(
        "document.querySelector('#commands-about a').href === 'http://{}/'",
        cluster.http(target)
    );
    browser.wait(&has_link);
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
    // Access the same node through an unconfigured local name.
    browser.open("http://nickname:8770/");
    browser.wait("document.getElementById('state')?.innerText === 'Live'");
    browser.wait(
        "document.getElementById('commands-about').innerText.includes('does not know as its own')",
    );
    assert_eq!(browser.evaluate("document.querySelectorAll('#buttons button').length"), 0);
    // Access it through a public name, as in DNS rebinding.
    browser.open("http://evil.example:8770/");
    browser.wait("document.body?.innerText.includes('FORBIDDEN')");
    let fetch_status = "fetch('/status', {headers: {'Accept-Language': ''}}).then(response => { document.title = response.status; })";
    browser.evaluate(fetch_status);
    browser.wait("document.title === '403'");

    // That page learns the status code of a probe, but none of its details.
    let probe = format!(
        "fetch('/leader').then(async response => {{
            const everything = [...response.headers, await response.text()].join();
            document.title = `${{response.status}} ${{everything.includes('{}')}}`;
        }})",
        NAMES[leader]
    );
    browser.evaluate(&probe);
    browser.wait("['200 false', '503 false'].includes(document.title)");
    browser.evaluate(
        "fetch('/election/drain', {method: 'POST'}).then(response => {
            document.title = `drain ${response.status}`;
        })",
    );
    browser.wait("document.title === 'drain 403'");
}

#[test]
fn admin_token_is_requested_and_never_stored() {
    const TOKEN: &str = "a-token-of-this-test";
    let set_token = |command: &mut std::process::Command| {
        command.env("RINGRIFT_CLUSTER_AUTH_TOKEN", TOKEN);
    };
    let (cluster, browser) = start_cluster(set_token);
    let (leader, _) = cluster.wait_agreed(&ALL);
    open(&cluster, &browser, leader);
    browser.wait("document.querySelectorAll('#buttons button:disabled').length === 3");
    assert_readable(&browser, "token");
    let step_down_with_token = |text: &str| {
        enter_token(&browser, text);
        run_command(&browser, "step_down");
    };
    step_down_with_token("another");
    browser.wait_text("said", "rejected this admin token");
    enter_token(&browser, "corrected");
    assert_eq!(browser.text("said"), "");
    step_down_with_token(&format!("\u{201c}{TOKEN}\u{201d}"));
    browser.wait_text("said", "Nothing was sent");
    assert_eq!(cluster.wait_agreed(&ALL).0, leader);

    // The field keeps the focus while the buttons beside it change.
    step_down_with_token(&format!(" {TOKEN} "));
    browser.evaluate("document.getElementById('token').focus()");
    browser.wait("document.querySelectorAll('#buttons button').length === 1");
    assert_eq!(browser.evaluate("document.activeElement.id"), "token");
    browser.wait(&format!("!({})", shows_leader(leader)));
    assert_ne!(cluster.wait_agreed(&ALL).0, leader);
    let browser_storage =
        "JSON.stringify([{...localStorage}, {...sessionStorage}, document.cookie, location.href])";
    assert!(!browser.evaluate(browser_storage).to_string().contains(TOKEN));
    open(&cluster, &browser, leader);
    browser.wait("document.getElementById('token')?.value === '' && document.getElementById('state').innerText === 'Live'");
}

/// Strips numbers and their units, which change over time.
fn without_numbers(text: &str) -> String {
    let is_volatile = |word: &str| {
        word.contains(|char: char| char.is_ascii_digit())
            || matches!(word, "s" | "s." | "ms" | "min" | "h")
    };
    text.replace('`', "")
        .split_whitespace()
        .filter(|word| !is_volatile(word))
        .collect::<Vec<_>>()
        .join(" ")
}

/// `/status`, the CLI, the page and the metrics report the same problems.
#[test]
fn problems_match_across_interfaces() {
    let (mut cluster, browser) = start_cluster(|_| {});
    let (leader, _) = cluster.wait_agreed(&ALL);
    let page_node = (leader + 1) % 5;
    open(&cluster, &browser, page_node);
    let mut seen_codes = std::collections::BTreeSet::new();
    let mut compare = |cluster: &Cluster, expected_code: Option<&str>| {
        wait_for("all four interfaces to agree", || {
            let status = cluster.status(page_node);
            let problems = status.0["problems"].as_array()?.clone();
            let text = |key: &str| -> Vec<String> {
                problems
                    .iter()
                    .map(|problem| without_numbers(problem[key].as_str().unwrap_or_default()))
                    .collect()
            };
            let (codes, texts, fixes) = (text("code"), text("text"), text("fix"));
            if expected_code
                .is_some_and(|expected_code| !codes.iter().any(|code| code == expected_code))
            {
                return None;
            }
            let output =
                cluster.cli(page_node, &["status"]).output().expect("failed to run command");
            let terminal = without_numbers(&String::from_utf8_lossy(&output.stdout));
            let page = browser.evaluate("[...document.querySelectorAll('#problems li > span:first-child')].map(span => span.innerText)");
            let page: Vec<String> = page
                .as_array()?
                .iter()
                .map(|text| without_numbers(text.as_str().unwrap_or_default()))
                .collect();
            let metrics = cluster.request(page_node, "GET", "/metrics")?.body;
            let metrics = metrics.lines().filter_map(|line| {
                let (code, value) =
                    line.strip_prefix("ringrift_p2p_problem{problem=\"")?.split_once("\"} ")?;
                (value == "1").then(|| code.to_owned())
            });
            let metrics: std::collections::BTreeSet<String> = metrics.collect();
            let all_agree = page == texts
                && texts.iter().chain(&fixes).all(|text| terminal.contains(text.as_str()))
                && metrics == codes.iter().cloned().collect();
            seen_codes.extend(codes);
            all_agree.then_some(())
        });
    };
    compare(&cluster, None);
    let response = cluster.request(page_node, "POST", "/election/drain").expect("no response");
    assert_eq!(response.status, 200, "{}", response.body);
    compare(&cluster, Some("drained"));
    cluster.kill((leader + 2) % 5);
    compare(&cluster, Some("voters_missing"));
    cluster.kill((leader + 3) % 5);
    browser.wait("document.getElementById('lease-why').innerText.includes('No failover')");
    assert_readable(&browser, "missing");
    cluster.kill(leader);
    compare(&cluster, Some("no_quorum"));
    assert_readable(&browser, "no-quorum");
    assert!(seen_codes.len() >= 3, "{seen_codes:?}");
}

#[test]
fn former_leader_shows_no_votes_or_responses_of_its_own_term() {
    let (cluster, browser) = start_cluster(|_| {});
    let (former, _) = cluster.wait_agreed(&ALL);
    open(&cluster, &browser, former);
    let shows_acks = "document.getElementById('voters').innerText.includes('acknowledged')";
    let votes =
        "[...document.querySelectorAll('[data-label=\"Voted for\"]')].map(cell => cell.innerText)";
    let shows_votes = format!("{votes}.includes('{}')", NAMES[former]);
    browser.wait(&format!("{shows_acks} && {shows_votes}"));

    let successor = (former + 1) % ALL.len();
    cluster.transfer_to(successor);
    browser.wait(&shows_leader(successor));
    browser.wait(&format!("!{shows_acks} && !{shows_votes}"));
}

#[test]
fn stopped_voters_are_counted_and_take_the_failover_with_them() {
    let (mut cluster, browser) = start_cluster(|_| {});
    let (leader, _) = cluster.wait_agreed(&ALL);
    open(&cluster, &browser, leader);
    browser.wait("document.getElementById('lease-why').innerText.includes('is replaced within')");

    for offset in [1, 2] {
        cluster.signal((leader + offset) % ALL.len(), rustix::process::Signal::TERM);
    }
    browser.wait("document.getElementById('alive-note').innerText === '2 left'");
    browser.wait("document.getElementById('lease-why').innerText.includes('No failover')");
}
