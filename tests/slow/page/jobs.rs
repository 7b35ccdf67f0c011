//! The list of jobs, if it is long or the node is slow to send it.

use super::{assert_readable, open, start_three};
use support::cluster::{Timing, on_loopback};

/// Adds 72 jobs that have failed since the first request for them. That request is slow, and so are the
/// other polls, which therefore come only every 15 s.
const SLOW_JOBS: &str = r#"(() => {
  const realFetch = window.fetch, sleep = ms => new Promise(done => setTimeout(done, ms));
  window.jobRequests = [];
  window.EventSource = class { addEventListener() {} };
  window.fetch = async (path, options) => {
    if (path === "/members") await sleep(1500);
    if (path !== "/jobs") return realFetch(path, options);

    const isFirst = window.jobRequests.push(performance.now()) === 1;
    if (isFirst) await sleep(2000);
    const run = { outcome: "finished", exit_status: isFirst ? 0 : 3, node: "a", started_unix: 0, duration_seconds: 1 };
    const job = (_, index) => ({ job: `job-${index}`, user: "root", last_success_unix: 0, runs: [run] });
    return Response.json({ jobs: Array.from({ length: 72 }, job) });
  };
})()"#;

#[test]
fn long_list_links_to_the_rest_and_stays_recent_after_a_slow_response() {
    let (cluster, browser, leader) = start_three(on_loopback(3, Timing::LONG), &[]);
    browser.add_init_script(SLOW_JOBS);
    open(&cluster, &browser, leader);

    browser.wait_text("more-jobs", "and 22 more");
    assert_eq!(browser.evaluate("document.querySelector('#more-jobs a').pathname"), "/jobs");

    // The second request may take 5 s, and no result may be shown for more than 15 s.
    browser.wait_text("jobs", "failed (exit 3)");
    let gap = browser.evaluate("jobRequests[1] - jobRequests[0]").as_f64().unwrap();
    assert!(gap <= 10_000.0, "{gap} ms");
    assert_readable(&browser, "many-jobs");
}
