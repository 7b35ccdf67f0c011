//! Drives headless Chromium with the DevTools protocol, as NUL-terminated JSON over two pipes.

use core::cell::RefCell;
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use support::net::Net;
use support::{WAIT_TIMEOUT, poll_until, wait_for};

/// Chromium expects its pipes on descriptors 3 and 4. Two names resolve to loopback: a public one,
/// as in DNS rebinding, and a local one that is not in the configuration.
const START_COMMAND: &str = "exec chromium-headless-shell --no-sandbox --disable-gpu --disable-dev-shm-usage \
    --accept-lang=en --hide-scrollbars --no-first-run --host-resolver-rules='MAP evil.example 127.0.0.1, MAP nickname 127.0.0.1' \
    --user-data-dir=\"$1\" --remote-debugging-pipe about:blank 3<&0 4>&1 >/dev/null 2>&1";

/// Succeeds once the host's links are up and its addresses are final. Chromium aborts its requests at
/// each such change, and a link-local address takes up to two seconds.
const IS_NETWORK_SETTLED: &str =
    "! ip -o link show type veth | grep -v 'state UP' && ! ip -6 address show tentative | grep .";

/// A browser with one tab. It is killed on drop.
pub struct Browser {
    child: Child,
    connection: RefCell<Connection>,
}

struct Connection {
    input: ChildStdin,
    output: Receiver<Value>,
    last_id: u64,
    session: Option<String>,
    /// Console errors that have not been returned yet.
    errors: Vec<String>,
}

impl Browser {
    /// Starts a browser in `net`, with its profile in `dir`.
    pub fn start(net: &Net, dir: &Path) -> Self {
        wait_for("the network to settle", || {
            let check = net.command("bash").args(["-c", IS_NETWORK_SETTLED]).output();
            check.expect("failed to run bash").status.success().then_some(())
        });

        let mut command = net.command("bash");
        command.args(["-c", START_COMMAND, "bash"]).arg(dir.join("browser"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("failed to run bash");
        let input = child.stdin.take().expect("missing pipe");
        let mut reader = BufReader::new(child.stdout.take().expect("missing pipe"));
        let (sender, output) = channel();
        thread::spawn(move || {
            let mut text = Vec::new();
            while matches!(reader.read_until(0, &mut text), Ok(1..)) {
                let message = serde_json::from_slice(&text[..text.len() - 1]);
                text.clear();
                let Ok(message) = message else { return };
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let connection =
            Connection { input, output, last_id: 0, session: None, errors: Vec::new() };
        let browser = Self { child, connection: RefCell::new(connection) };
        let tabs = browser.call("Target.getTargets", json!({}));
        let tabs = tabs["targetInfos"].as_array().unwrap().iter();
        let tab = tabs.clone().find(|tab| tab["type"] == "page").unwrap()["targetId"].clone();
        let attached =
            browser.call("Target.attachToTarget", json!({"targetId": tab, "flatten": true}));
        browser.connection.borrow_mut().session =
            attached["sessionId"].as_str().map(ToOwned::to_owned);
        for domain in ["Page", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    /// Sends a command and returns its result.
    #[track_caller]
    fn call(&self, method: &str, params: Value) -> Value {
        let mut connection = self.connection.borrow_mut();
        connection.last_id += 1;
        let id = connection.last_id;
        let mut message = json!({"id": id, "method": method, "params": params});
        if let Some(session) = &connection.session {
            message["sessionId"] = session.as_str().into();
        }
        connection
            .input
            .write_all(format!("{message}\0").as_bytes())
            .expect("write to browser failed");
        loop {
            let response = connection.output.recv_timeout(WAIT_TIMEOUT);
            let mut response = response.unwrap_or_else(|_| panic!("no response to {method}"));
            if response["id"] == id {
                assert!(response["error"].is_null(), "{method}: {response}");
                return response["result"].take();
            }
            let error = match response["method"].as_str() {
                Some("Runtime.exceptionThrown") => Some(&response["params"]["exceptionDetails"]),
                Some("Log.entryAdded") => Some(&response["params"]["entry"])
                    .filter(|entry| matches!(entry["level"].as_str(), Some("error" | "warning"))),
                Some("Runtime.consoleAPICalled") => Some(&response["params"]),
                _ => None,
            };
            if let Some(error) = error {
                let error = error.to_string();
                connection.errors.push(error);
            }
        }
    }

    /// Navigates to `url`.
    #[track_caller]
    pub fn open(&self, url: &str) {
        let result = self.call("Page.navigate", json!({ "url": url }));
        assert!(result["errorText"].is_null(), "{url}: {result}");
    }

    /// Runs `script` in every new page, before the page's own scripts.
    #[track_caller]
    pub fn add_init_script(&self, script: &str) {
        self.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": script }));
    }

    /// Evaluates an expression in the page.
    #[track_caller]
    pub fn evaluate(&self, expression: &str) -> Value {
        let mut response = self.call(
            "Runtime.evaluate",
            json!({"expression": expression, "returnByValue": true, "awaitPromise": true}),
        );
        assert!(response["exceptionDetails"].is_null(), "{expression}: {response}");
        response["result"]["value"].take()
    }

    /// Returns the rendered text of the element with this ID.
    #[track_caller]
    pub fn text(&self, id: &str) -> String {
        let text = self.evaluate(&format!("document.getElementById({id:?})?.innerText ?? ''"));
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until an expression is true in the page.
    #[track_caller]
    pub fn wait(&self, expression: &str) {
        wait_for(expression, || (self.evaluate(expression) == true).then_some(()));
    }

    /// Waits until the element with this ID is visible and contains `part`.
    #[track_caller]
    pub fn wait_text(&self, id: &str, part: &str) {
        let is_visible = format!("document.getElementById({id:?})?.checkVisibility()");
        let has_text = || self.evaluate(&is_visible) == true && self.text(id).contains(part);
        let found = poll_until(WAIT_TIMEOUT, || has_text().then_some(()));
        assert!(found.is_some(), "#{id} does not show {part:?}: {:?}", self.text(id));
    }

    /// Returns the console errors and warnings since the previous call.
    pub fn errors(&self) -> Vec<String> {
        // A round trip flushes the pending notifications.
        self.evaluate("0");
        core::mem::take(&mut self.connection.borrow_mut().errors)
    }

    /// Sets the viewport width and the color scheme.
    pub fn set_viewport(&self, width: u32, scheme: &str) {
        let size =
            json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 600});
        self.call("Emulation.setDeviceMetricsOverride", size);
        let scheme = json!([{"name": "prefers-color-scheme", "value": scheme}]);
        self.call("Emulation.setEmulatedMedia", json!({ "features": scheme }));
        // Wait two frames for the layout and colors to settle.
        self.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(() => setTimeout(done, 50))))");
    }

    /// Saves a PNG screenshot of the whole page.
    pub fn screenshot(&self, path: &Path) {
        let screenshot = self.call(
            "Page.captureScreenshot",
            json!({"format": "png", "captureBeyondViewport": true}),
        );
        let bytes = decode_base64(screenshot["data"].as_str().unwrap());
        std::fs::write(path, bytes).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Its children exit with it, or at the latest with their namespace.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn decode_base64(text: &str) -> Vec<u8> {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.decode(text).unwrap()
}
