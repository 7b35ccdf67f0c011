//! Protection against DNS rebinding.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::three_voters;
use support::NAMES;

/// A web page can make its own host name resolve to a node. The browser then treats the node as the
/// page's origin, and would let the page read every response.
#[test]
fn browsers_must_use_known_host_name() {
    let mut cluster = three_voters();
    cluster.start(0);
    // The headers that Chromium sends in this case.
    let browser_headers = "Connection: close\r\nUser-Agent: Mozilla/5.0\r\nAccept: */*\r\nReferer: http://evil.example:8770/\r\n\
                   Accept-Encoding: gzip, deflate\r\nAccept-Language: en-US,en;q=0.9\r\n";
    let curl_headers = "Connection: close\r\nUser-Agent: curl/8.5.0\r\nAccept: */*\r\n";
    let status_of = |path: &str, host: &str, headers: &str| {
        cluster.wait_until_up(0);
        cluster.net(0).within(|| {
            let mut stream = TcpStream::connect(cluster.http(0)).expect("connect to the listener");
            let head = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
            stream.write_all(head.as_bytes()).expect("send the input");
            let mut status_line = [0; 12];
            stream.read_exact(&mut status_line).expect("read the response");
            String::from_utf8_lossy(&status_line[9..]).into_owned()
        })
    };
    for path in
        ["/", "/status", "/members", "/election/status", "/leader?wait=1", "/events", "/metrics"]
    {
        assert_eq!(status_of(path, "evil.example:8770", browser_headers), "403", "{path}");
    }
    assert_eq!(status_of("/health", "evil.example:8770", browser_headers), "200");
    for host in ["internal.evil.example", "db.internal.example", "evil.notinternal"] {
        assert_eq!(status_of("/status", host, browser_headers), "403", "a browser at {host}");
    }
    // A page can set the language like Node.js, but it cannot set or remove `Sec-` headers.
    let fetch_metadata = "Sec-Fetch-Mode: cors\r\nSec-Fetch-Site: same-origin\r\n";
    for metadata in ["", fetch_metadata] {
        let headers = format!("User-Agent: node\r\nAccept-Language: *\r\n{metadata}");
        assert_eq!(status_of("/status", "evil.example:8770", &headers), "403", "{headers}");
    }
    let node_address = cluster.http(0).to_string();
    for host in
        [node_address.as_str(), "localhost:8770", NAMES[0], NAMES[2], "10.9.8.7", "db.internal"]
    {
        assert_eq!(status_of("/status", host, browser_headers), "200", "a browser at {host}");
    }
    for host in ["node-1.internal.example:8770", "health.check"] {
        assert_eq!(status_of("/status", host, curl_headers), "200", "a program at {host}");
    }
}
