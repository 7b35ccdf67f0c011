//! The page behind a reverse proxy.

use std::fs;
use std::net::TcpStream;

use super::access::assert_no_buttons;
use super::browser::Browser;
use super::{start_cluster, start_three};
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs;
use support::process::Process;
use support::wait_for;

const PROXY: &str = "127.0.0.1:8080";

/// Starts nginx with these `location` blocks.
fn start_proxy(cluster: &Cluster, locations: &str) -> Process {
    let dir = cluster.dir.path();
    let config = format!(
        "daemon off; master_process off; user root; pid nginx.pid; error_log stderr; events {{}}
         http {{
             access_log off; client_body_temp_path body; proxy_temp_path proxy;
             fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
             proxy_buffering off; proxy_set_header Host $http_host;
             server {{ listen {PROXY}; {locations} }}
         }}"
    );
    fs::write(dir.join("nginx.conf"), config).unwrap();

    let mut command = cluster.net(0).command("nginx");
    command.arg("-p").arg(dir).args(["-c", "nginx.conf"]);
    let proxy = Process::start(command, dir, "nginx");
    wait_for("nginx", || cluster.net(0).within(|| TcpStream::connect(PROXY).ok()));
    proxy
}

/// Opens a path of the proxy, and waits until the page shows this connection state.
fn open_path(browser: &Browser, path: &str, state: &str) {
    browser.open(&format!("http://{PROXY}{path}"));
    browser.wait(&format!(
        "location.href.endsWith('{path}') && document.getElementById('state')?.innerText === '{state}'"
    ));
}

fn assert_status_link(browser: &Browser, expected: &str) {
    assert_eq!(browser.evaluate("document.querySelector('footer a').pathname"), expected);
}

#[test]
fn page_works_under_a_sub_path() {
    needs(&["nginx"]);
    let (cluster, browser) = start_cluster(|_| {});
    let node = cluster.http(0);
    let locations = format!(
        "location / {{ return 404; }}
         location = /ops/ringrift {{ proxy_pass http://{node}/; }}
         location /ops/ringrift/ {{ proxy_pass http://{node}/; }}"
    );
    let _proxy = start_proxy(&cluster, &locations);
    cluster.transfer_to(0);

    for path in ["/ops/ringrift/", "/ops/ringrift/?from=/a#main", "/ops/ringrift"] {
        open_path(&browser, path, "Live");
        assert_status_link(&browser, "/ops/ringrift/status");
    }

    // The command reaches the node, and its effect arrives on the event stream.
    browser.evaluate("document.querySelector('[data-verb=drain]').click()");
    browser.evaluate("document.getElementById('ask-yes').click()");
    browser.wait("document.querySelector('[data-verb=resume]') !== null");
    browser.wait("document.getElementById('log').children.length > 0");
}

#[test]
fn page_uses_the_root_unless_its_own_path_leads_to_a_node() {
    needs(&["nginx"]);
    let (cluster, browser) = start_cluster(|_| {});
    let node = cluster.http(0);
    let other = cluster.http(1);
    let locations = format!(
        "location / {{ proxy_pass http://{node}/; }}
         location = /index.html {{ proxy_pass http://{node}/; }}
         location = /alias/ {{ proxy_pass http://{node}/; }}
         location /catch-all/ {{ rewrite ^ / break; proxy_pass http://{node}; }}
         location = /guarded/ {{ proxy_pass http://{other}/; }}
         location /guarded/ {{ return 403; }}
         location ~ /health$ {{ rewrite ^ /health break; proxy_pass http://{node}; }}
         location /other/ {{ proxy_pass http://{other}/; }}
         location = /down/ {{ proxy_pass http://{other}/; }}
         location /down/ {{ return 502; }}"
    );
    let _proxy = start_proxy(&cluster, &locations);

    for path in ["/", "//", "/?from=/a", "/index.html", "/alias/", "/catch-all/", "/guarded/"] {
        open_path(&browser, path, "Live");
        assert_status_link(&browser, "/status");
    }

    open_path(&browser, "/other/", "Live");
    assert_status_link(&browser, "/other/status");
    open_path(&browser, "/down/", "No response yet");
}

#[test]
fn local_proxy_gets_no_buttons() {
    needs(&["nginx"]);
    let cluster = on_loopback(3, Timing::LONG);
    cluster.config.append("http.readers: [private, 127.0.0.1]\n");
    let (cluster, browser, _) = start_three(cluster, &[]);
    let node = cluster.http(0);
    let locations =
        format!("location / {{ proxy_pass http://{node}/; proxy_set_header Via nginx; }}");
    let _proxy = start_proxy(&cluster, &locations);

    open_path(&browser, "/", "Live");
    assert_no_buttons(&browser, "through a proxy", &["own address"]);
}
