//! Drives a headless Chromium through the DevTools protocol, whose messages are JSON, each terminated by a zero byte.
//!
//! The protocol runs over pipes, so it needs no port or network. The browser is killed when its test ends.
#![expect(
    clippy::disallowed_methods,
    reason = "the browser is a real process, which needs a reader thread and real time"
)]

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_prerequisites::{Prerequisite, succeeds};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use serde_json::{Value, json};

use crate::wait;

/// The names of the browser's binary, in order of preference.
const BINARY_NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// A running browser with one page.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    commands: ChildStdin,
    messages: Receiver<Value>,
    /// The events that arrived since the page started loading.
    events: Vec<Value>,
    session: Option<String>,
    last_id: u64,
    /// The URL prefix that the page may send requests to. It is `None` for a local file, which may send none.
    allowed_origin: Option<String>,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Starts a browser. Records a skip and returns `None` if none is installed.
    pub fn start() -> Option<Self> {
        let mut names = BINARY_NAMES.into_iter();
        let Some(name) = names.find(|name| succeeds(name, &["--version"])) else {
            Prerequisite::Browser.skip();
            return None;
        };
        let profile = tempfile::tempdir().unwrap();
        // Chromium reads commands from file descriptor 3, and writes responses to 4.
        let mut child = Command::new("sh")
            .args(["-c", "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null", name])
            .args(["--headless=new", "--remote-debugging-pipe", "--no-sandbox", "--disable-gpu"])
            .args(["--no-first-run", "--disable-extensions", "--disable-background-networking"])
            .args(["--disable-dev-shm-usage", "--hide-scrollbars", "--force-color-profile=srgb"])
            // Even a headless Chromium renders a start page and its address bar's popups, which takes seconds of CPU.
            .args([
                "--no-startup-window",
                "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,InitialWebUI,PreloadTopChromeWebUI",
            ])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut browser = Self {
            commands: child.stdin.take().unwrap(),
            messages: spawn_reader(child.stdout.take().unwrap()),
            child,
            events: Vec::new(),
            session: None,
            last_id: 0,
            allowed_origin: None,
            _profile: profile,
        };
        let target = browser.command("Target.createTarget", json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let attached = browser.command("Target.attachToTarget", attach);
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.command(&format!("{domain}.enable"), json!({}));
        }
        Some(browser)
    }

    /// Returns the ID of the browser's main process, which is also the process group of all its other processes.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sets the viewport's size in CSS pixels, and the light or dark color scheme. A width below 600 emulates a mobile
    /// device.
    pub fn set_viewport(&mut self, width: u32, height: u32, dark: bool) {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600});
        self.command("Emulation.setDeviceMetricsOverride", metrics);
        let scheme = if dark { "dark" } else { "light" };
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.command("Emulation.setEmulatedMedia", features);
    }

    /// Opens a local file and waits until it is loaded.
    pub fn open(&mut self, file: &Path) {
        self.allowed_origin = None;
        self.navigate(&format!("file://{}", file.display()));
    }

    /// Opens a page of a server and waits until it is loaded. The page may send requests to that server.
    pub fn visit(&mut self, server: &str, path: &str) {
        self.allowed_origin = Some(format!("{server}/"));
        self.navigate(&format!("{server}{path}"));
    }

    /// Reloads the page and waits until it is loaded.
    pub fn reload(&mut self) {
        self.load("Page.reload", json!({}));
    }

    fn navigate(&mut self, url: &str) {
        self.load("Page.navigate", json!({"url": url}));
    }

    fn load(&mut self, method: &str, params: Value) {
        self.events.clear();
        self.command(method, params);
        while !(self.events.iter()).any(|event| event["method"] == "Page.loadEventFired") {
            let event = self.next_message();
            self.events.push(event);
        }
    }

    /// Evaluates a JavaScript expression in the page and returns its value. A promise is awaited. Panics if the
    /// expression throws.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let params = json!({"expression": expression, "awaitPromise": true, "returnByValue": true});
        let mut response = self.command("Runtime.evaluate", params);
        assert!(response.get("exceptionDetails").is_none(), "{expression}: {response}");
        response["result"]["value"].take()
    }

    /// Waits for two animation frames, so that the page has painted all pending changes.
    pub fn wait_for_paint(&mut self) {
        let two_frames = "new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => done(1))))";
        assert_eq!(self.evaluate(two_frames), 1);
    }

    /// Presses and releases a key, and waits until the page has painted.
    pub fn press(&mut self, key: &str) {
        for kind in ["rawKeyDown", "keyUp"] {
            self.command("Input.dispatchKeyEvent", json!({"type": kind, "key": key}));
        }
        self.wait_for_paint();
    }

    /// Sends a mouse event at a position in CSS pixels. `kind` is `mouseMoved`, `mousePressed` or `mouseReleased`. The
    /// left button is held during a move, so a move is a drag.
    pub fn mouse(&mut self, kind: &str, x: f64, y: f64) {
        let pressed = u8::from(kind != "mouseReleased");
        let event = json!({"type": kind, "x": x, "y": y, "button": "left", "buttons": pressed, "clickCount": 1});
        self.command("Input.dispatchMouseEvent", event);
    }

    /// Returns a PNG screenshot of the full page, or only of the viewport.
    pub fn screenshot(&mut self, full_page: bool) -> Vec<u8> {
        let response =
            self.command("Page.captureScreenshot", json!({"format": "png", "captureBeyondViewport": full_page}));
        STANDARD.decode(response["data"].as_str().unwrap()).unwrap()
    }

    /// Returns the problems since the page was loaded: exceptions, console errors and warnings, blocked content, and
    /// unexpected network requests. For a server's page, requests to that server are expected, even if they fail.
    pub fn problems(&mut self) -> Vec<Value> {
        // After this round trip, all earlier events have been received.
        self.evaluate("1");
        let is_problem = |event: &&Value| match event["method"].as_str().unwrap_or_default() {
            "Runtime.exceptionThrown" => true,
            "Runtime.consoleAPICalled" => {
                ["error", "warning", "assert"].iter().any(|kind| event["params"]["type"] == *kind)
            }
            "Log.entryAdded" => {
                let entry = &event["params"]["entry"];
                entry["level"] != "verbose" && !(self.allowed_origin.is_some() && entry["source"] == "network")
            }
            "Network.requestWillBeSent" => {
                let url = event["params"]["request"]["url"].as_str().unwrap_or_default();
                match &self.allowed_origin {
                    // The browser's built-in images, such as a date picker's icon, are `data:` URLs.
                    Some(origin) => !url.starts_with(origin.as_str()) && !url.starts_with("data:"),
                    None => !url.starts_with("file:") || event["params"]["type"] != "Document",
                }
            }
            _ => false,
        };
        self.events.iter().filter(is_problem).cloned().collect()
    }

    /// Sends a DevTools command and returns its result. Panics if the command fails.
    pub fn command(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let id = self.last_id;
        let mut message = json!({"id": id, "method": method, "params": params});
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        let mut bytes = serde_json::to_vec(&message).unwrap();
        bytes.push(0);
        self.commands.write_all(&bytes).unwrap();
        loop {
            let mut message = self.next_message();
            if message["id"] == id {
                assert!(message.get("error").is_none(), "{method}: {message}");
                return message["result"].take();
            }
            self.events.push(message);
        }
    }

    fn next_message(&mut self) -> Value {
        match self.messages.recv_timeout(wait::LONG * 2) {
            Ok(message) => message,
            Err(RecvTimeoutError::Timeout) => panic!("the browser does not respond"),
            Err(RecvTimeoutError::Disconnected) => {
                panic!("the browser has exited: {:?}", self.child.wait())
            }
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Kill the whole process group, which includes the browser's child processes.
        let group = Pid::from_child(&self.child);
        let _ = kill_process_group(group, Signal::KILL);
        let _ = self.child.wait();
        // Wait for all of them, because they write to the profile directory until they exit.
        let deadline = Instant::now() + wait::SHORT;
        while test_kill_process_group(group).is_ok() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Starts a thread that parses the browser's messages, and returns the channel that it sends them to.
fn spawn_reader(out: ChildStdout) -> Receiver<Value> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut out = BufReader::new(out);
        let mut bytes = Vec::new();
        while out.read_until(0, &mut bytes).is_ok_and(|read| read > 0) {
            bytes.pop();
            let message = serde_json::from_slice(&bytes).expect("DevTools messages are JSON");
            if sender.send(message).is_err() {
                return;
            }
            bytes.clear();
        }
    });
    receiver
}
