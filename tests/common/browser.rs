//! Drives headless Chromium over the DevTools protocol, as a user would: elements are found by their role and name in
//! the accessibility tree, and receive real mouse and key events.
//!
//! A JavaScript exception, a violation of the Content-Security-Policy or a call of `alert` fails the test.

use crate::run::{eventually, run};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The roles of elements that a user operates.
const CONTROLS: &str = "button checkbox combobox DisclosureTriangle link listbox menuitem radio searchbox slider \
    spinbutton switch tab textbox";

/// Scrolls to an element and returns its center, or null while a click there would not reach it. The layout can change
/// before the click arrives, so a guard discards a click that misses the element.
const CLICK_TARGET: &str = "(() => {
    this.scrollIntoView({block: 'center', inline: 'nearest', behavior: 'instant'});
    const box = this.getClientRects()[0];
    if (!box || this.disabled) return null;
    const [x, y] = [box.x + box.width / 2, box.y + box.height / 2];
    const hit = document.elementFromPoint(x, y);
    const reaches = node => this.contains(node) || [...this.labels ?? []].some(label => label.contains(node));
    if (!reaches(hit)) return null;
    const click = window.testClick = {missed: false, guard: new AbortController()};
    const guard = event => {
        click.missed ||= !reaches(event.target);
        if (click.missed) {
            event.preventDefault();
            event.stopImmediatePropagation();
        } else if (event.type == 'click') {
            click.guard.abort();
        }
    };
    for (const type of ['mousedown', 'click']) addEventListener(type, guard, {capture: true, signal: click.guard.signal});
    return {x, y};
})()";

/// Removes the guard of [`CLICK_TARGET`]. A click that has loaded another page has not missed.
const CLICK_MISSED: &str = "window.testClick?.guard.abort(), window.testClick?.missed";

/// A Chromium process with a new profile and one tab.
pub struct Browser {
    process: Child,
    socket: RefCell<WebSocket<TcpStream>>,
    last_id: Cell<u64>,
    errors: RefCell<Vec<String>>,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Starts a browser with an empty page of 1280 by 800 pixels.
    pub fn start() -> Self {
        let profile = tempfile::tempdir().expect("a directory");
        let log = profile.path().join("log");
        let mut process = Command::new("chromium-headless-shell")
            .arg("--remote-debugging-port=0")
            // Chromium's sandbox needs a non-root user; the pages are trusted.
            .args(["--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .env("HOME", profile.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).expect("a log"))
            // Debian's command is a script that runs Chromium as its child.
            .process_group(0)
            .spawn()
            .expect("chromium-headless-shell");
        let (address, path) = eventually("Chromium listens", TIMEOUT.as_secs(), || {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            assert!(process.try_wait().expect("a child").is_none(), "Chromium exited: {log}");
            let (url, _) = log.split_once("DevTools listening on ws://")?.1.split_once('\n')?;
            url.split_once('/').map(|(address, path)| (address.to_owned(), path.to_owned()))
        });
        let browser = Browser {
            process,
            socket: RefCell::new(connect(&address, &path)),
            last_id: Cell::new(0),
            errors: RefCell::default(),
            _profile: profile,
        };
        let tab = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let path = format!("devtools/page/{}", string(&tab["targetId"]));
        browser.socket.replace(connect(&address, &path));
        for domain in ["Page", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser.call("Emulation.setFocusEmulationEnabled", json!({"enabled": true}));
        browser.resize(1280, 800);
        browser
    }

    /// Calls a method of the DevTools protocol.
    #[track_caller]
    pub fn call(&self, method: &str, params: Value) -> Value {
        match self.try_call(method, params) {
            Ok(result) => result,
            Err(error) => panic!("{method}: {error}"),
        }
    }

    /// Fails if the method's document or node no longer exists.
    fn try_call(&self, method: &str, params: Value) -> Result<Value, Value> {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        let request = json!({"id": id, "method": method, "params": params});
        let mut socket = self.socket.borrow_mut();
        socket.send(Message::text(request.to_string())).expect("a connection to Chromium");
        loop {
            let message = socket.read().unwrap_or_else(|error| panic!("{method}: {error}"));
            let mut message: Value = serde_json::from_slice(&message.into_data()).expect("JSON");
            if message["id"] == id {
                return message.get_mut("result").map(Value::take).ok_or(message);
            }
            // The page does not respond while a dialog is open.
            assert_ne!(message["method"], "Page.javascriptDialogOpening", "{message}");
            self.errors.borrow_mut().extend(error_in(&message));
        }
    }

    /// Evaluates a JavaScript expression, and awaits it if it is a promise.
    #[track_caller]
    pub fn eval(&self, expression: &str) -> Value {
        self.try_eval(expression).unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    fn try_eval(&self, expression: &str) -> Result<Value, Value> {
        let params = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let mut response = self.try_call("Runtime.evaluate", params)?;
        match response["exceptionDetails"].take() {
            Value::Null => Ok(response["result"]["value"].take()),
            exception => Err(exception),
        }
    }

    /// Enters a URL in the address bar.
    #[track_caller]
    pub fn goto(&self, url: &str) {
        let response = self.call("Page.navigate", json!({ "url": url }));
        assert!(response["errorText"].is_null(), "{url}: {response}");
        self.wait_until("document.readyState == 'complete'");
    }

    pub fn back(&self) {
        let history = self.call("Page.getNavigationHistory", json!({}));
        let current = history["currentIndex"].as_u64().expect("an index") as usize;
        let previous = &history["entries"][current - 1];
        self.call("Page.navigateToHistoryEntry", json!({"entryId": previous["id"]}));
    }

    pub fn url(&self) -> String {
        string(&self.try_eval("location.href").unwrap_or_default())
    }

    pub fn resize(&self, width: u32, height: u32) {
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// Types into the element that has the focus. A newline is the Enter key.
    pub fn type_text(&self, text: &str) {
        for character in text.chars() {
            match character {
                '\n' => self.press("Enter"),
                _ => self.press(&character.to_string()),
            }
        }
    }

    /// Presses and releases a key, such as `a`, `Escape` or `Control+c`.
    pub fn press(&self, key: &str) {
        let (modifiers, key) = key.strip_prefix("Control+").map_or((0, key), |key| (2, key));
        let (code, text) = match (key, key.as_bytes()) {
            ("Backspace", _) => (8, ""),
            ("Tab", _) => (9, ""),
            ("Enter", _) => (13, "\r"),
            ("Escape", _) => (27, ""),
            (_, [letter]) if letter.is_ascii_alphanumeric() => (letter.to_ascii_uppercase(), key),
            _ if key.chars().count() == 1 => (0, key),
            _ => panic!("unknown key {key}"),
        };
        for (kind, text) in [("keyDown", if modifiers == 0 { text } else { "" }), ("keyUp", "")] {
            let event = json!({
                "type": kind, "key": key, "text": text, "modifiers": modifiers, "windowsVirtualKeyCode": code,
            });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Clicks at a point of [`CLICK_TARGET`], and returns whether the click has reached its element.
    fn click_at(&self, point: &Value) -> bool {
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({"type": kind, "x": point["x"], "y": point["y"], "button": "left", "clickCount": 1});
            self.call("Input.dispatchMouseEvent", event);
        }
        !self.try_eval(CLICK_MISSED).is_ok_and(|missed| missed == true)
    }

    /// The whole page.
    pub fn page(&self) -> Locator<'_> {
        Locator { browser: self, path: Vec::new() }
    }

    /// The page's main content.
    pub fn main(&self) -> Locator<'_> {
        self.find("main", "")
    }

    /// See [`Locator::find`].
    pub fn find(&self, role: &str, name: &str) -> Locator<'_> {
        self.page().find(role, name)
    }

    /// Polls until `condition` returns a value. The message of a timeout includes the page's text.
    #[track_caller]
    pub fn wait<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            let value = condition();
            self.assert_no_errors();
            if let Some(value) = value {
                return value;
            }
            let waited = started.elapsed();
            if waited > TIMEOUT {
                let text = self.page().text().unwrap_or_default();
                panic!("not within {TIMEOUT:?}: {what}\n--- {}\n{text}", self.url());
            }
            std::thread::sleep((waited / 8).clamp(Duration::from_millis(10), TIMEOUT / 240));
        }
    }

    /// Waits until a JavaScript expression is true.
    #[track_caller]
    pub fn wait_until(&self, expression: &str) {
        self.wait(expression, || (self.try_eval(expression).ok()? == true).then_some(()));
    }

    /// The markup of the controls for which a screen reader has no name.
    pub fn unnamed_controls(&self) -> Vec<String> {
        let tree = self.call("Accessibility.getFullAXTree", json!({}));
        let is_unnamed_control = |node: &&Value| {
            CONTROLS.split(' ').any(|role| node["role"]["value"] == role)
                && node["ignored"] == false
                && name_of(node).is_empty()
        };
        let markup = |node| self.eval_on(&self.element_of(node)?, "this.outerHTML", true);
        let nodes = tree["nodes"].as_array().expect("nodes").iter();
        nodes
            .filter(is_unnamed_control)
            .filter_map(markup)
            .map(|html| string(&html["value"]))
            .collect()
    }

    /// Returns the exceptions and policy violations so far, for a test that expects them.
    pub fn take_errors(&self) -> Vec<String> {
        // Events arrive before the response to a later request.
        let _ = self.try_eval("0");
        self.errors.take()
    }

    #[track_caller]
    fn assert_no_errors(&self) {
        let errors = self.errors.take();
        assert!(errors.is_empty(), "errors in {}:\n{}", self.url(), errors.join("\n"));
    }

    /// The ID of an accessibility node's element.
    fn element_of(&self, node: &Value) -> Option<Value> {
        let node = json!({"backendNodeId": node["backendDOMNodeId"]});
        Some(self.try_call("DOM.resolveNode", node).ok()?["object"]["objectId"].take())
    }

    /// Evaluates an expression with an element as `this`. The result has a `value` or an `objectId`.
    fn eval_on(&self, element: &Value, expression: &str, by_value: bool) -> Option<Value> {
        let function = format!("function () {{ return {expression} }}");
        let call = json!({"objectId": element, "functionDeclaration": function, "returnByValue": by_value});
        let mut response = self.try_call("Runtime.callFunctionOn", call).ok()?;
        assert!(response["exceptionDetails"].is_null(), "{expression}: {response}");
        Some(response["result"].take())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let errors = if std::thread::panicking() { Vec::new() } else { self.take_errors() };
        run("kill", &["-KILL", "--", &format!("-{}", self.process.id())]);
        let _ = self.process.wait();
        assert!(errors.is_empty(), "errors in the page:\n{}", errors.join("\n"));
    }
}

/// The description of an element. Each use searches for it again, because the page may have replaced it.
#[derive(Clone)]
pub struct Locator<'a> {
    browser: &'a Browser,
    /// The steps from the document to the element.
    path: Vec<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    Role { role: String, name: String },
    Text { selector: String, text: String },
}

impl Locator<'_> {
    /// The first descendant with an ARIA role and this accessible name, or else with a name that contains it.
    pub fn find(&self, role: &str, name: &str) -> Self {
        self.then(Step::Role { role: role.into(), name: name.into() })
    }

    /// The first descendant that matches a CSS selector and shows `text`, for elements that have no name.
    pub fn with_text(&self, selector: &str, text: &str) -> Self {
        self.then(Step::Text { selector: selector.into(), text: text.into() })
    }

    fn then(&self, step: Step) -> Self {
        Locator { browser: self.browser, path: [&self.path[..], &[step]].concat() }
    }

    /// The protocol's ID of the element.
    fn element(&self) -> Option<Value> {
        let browser = self.browser;
        let document =
            browser.try_call("Runtime.evaluate", json!({"expression": "document"})).ok()?;
        self.path.iter().try_fold(document["result"]["objectId"].clone(), |parent, step| match step {
            Step::Role { role, name } => {
                let query = json!({"objectId": parent, "role": role});
                let found = browser.try_call("Accessibility.queryAXTree", query).ok()?;
                let nodes = found["nodes"].as_array()?.iter().filter(|node| node["ignored"] == false);
                let matches = nodes.filter(|node| name_of(node).contains(name));
                browser.element_of(matches.min_by_key(|node| name_of(node) != name)?)
            }
            Step::Text { selector, text } => {
                let search = format!(
                    "[...this.querySelectorAll({selector:?})].find(found => found.innerText.includes({text:?}))"
                );
                browser.eval_on(&parent, &search, false)?.get("objectId").cloned()
            }
        })
    }

    /// Evaluates a JavaScript expression with the element as `this`. Returns `None` for null or without an element.
    pub fn eval(&self, expression: &str) -> Option<Value> {
        let value = self.browser.eval_on(&self.element()?, expression, true)?["value"].take();
        (!value.is_null()).then_some(value)
    }

    pub fn exists(&self) -> bool {
        self.element().is_some()
    }

    /// The rendered text, or the value of a field.
    pub fn text(&self) -> Option<String> {
        let text = "this.matches?.('input, textarea') ? this.value : (this.body ?? this).innerText";
        self.eval(text).as_ref().map(string)
    }

    /// Waits until the element exists and its text satisfies `condition`, and returns the text.
    #[track_caller]
    pub fn wait(&self, what: &str, condition: impl Fn(&str) -> bool) -> String {
        let what = format!("{what} in {:?}", self.path);
        self.browser.wait(&what, || self.text().filter(|text| condition(text)))
    }

    #[track_caller]
    pub fn shows(&self, text: &str) -> &Self {
        self.wait(&format!("{text:?}"), |shown| shown.contains(text));
        self
    }

    /// Waits until the element exists without `text`.
    #[track_caller]
    pub fn lacks(&self, text: &str) -> &Self {
        self.wait(&format!("no {text:?}"), |shown| !shown.contains(text));
        self
    }

    /// Waits until the element is enabled and not covered by another, and clicks it.
    #[track_caller]
    pub fn click(&self) {
        self.browser.wait(&format!("{:?} can be clicked", self.path), || {
            let point = self.eval(CLICK_TARGET)?;
            self.browser.click_at(&point).then_some(())
        });
    }

    /// Replaces the content of a field, as pasting does.
    #[track_caller]
    pub fn fill(&self, text: &str) {
        self.click();
        self.browser.press("Control+a");
        match text {
            "" => self.browser.press("Backspace"),
            _ => drop(self.browser.call("Input.insertText", json!({ "text": text }))),
        }
    }
}

fn connect(address: &str, path: &str) -> WebSocket<TcpStream> {
    let stream = TcpStream::connect(address).expect("a connection to Chromium");
    stream.set_nodelay(true).and(stream.set_read_timeout(Some(TIMEOUT))).expect("socket options");
    tungstenite::client(format!("ws://{address}/{path}"), stream).expect("a WebSocket").0
}

/// The description of an event that fails a test.
fn error_in(event: &Value) -> Option<String> {
    let params = &event["params"];
    match event["method"].as_str()? {
        "Runtime.exceptionThrown" => Some(params["exceptionDetails"].to_string()),
        "Runtime.consoleAPICalled" if params["type"] == "error" => Some(params["args"].to_string()),
        "Log.entryAdded" if params["entry"]["source"] == "security" => {
            Some(string(&params["entry"]["text"]))
        }
        _ => None,
    }
}

/// The accessible name of a node.
fn name_of(node: &Value) -> &str {
    node["name"]["value"].as_str().unwrap_or_default().trim()
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
