//! Runs headless Chromium in an isolated network namespace, for tests of web pages. `tests/browser/driver.js` controls
//! the browser through `playwright-core`. All names under `.test` resolve to 127.0.0.1.
//!
//! The browser needs `chromium` and `node` on the `PATH`, the packages `playwright-core` and `axe-core` on the
//! `NODE_PATH`, and permission to create network namespaces. `.ci/run` installs the programs and packages.
//!
//! ```no_run
//! let Some(browser) = lictor_tests::browser::Browser::start() else { return };
//! let tab = browser.open("file:///tmp/report.html");
//! tab.wait_for_text("h1", "Seed 7");
//! tab.assert_sound();
//! ```

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use lictor_test_require::{find_program, require};
use serde_json::{Value, json};

use crate::netns::{Namespace, Net};
use crate::wait::TIMEOUT;

/// A running browser. Dropping it closes the browser and removes its network.
#[derive(Debug)]
pub struct Browser {
    driver: RefCell<(Child, BufReader<ChildStdout>)>,
    net: Net,
}

impl Browser {
    /// Starts a browser. Returns `None` and reports the test as skipped if a prerequisite is missing.
    ///
    /// # Panics
    /// Panics if the driver cannot be started.
    #[must_use]
    pub fn start() -> Option<Self> {
        let chromium = require("chromium", find_program("chromium"))?;
        let packages = "require.resolve('playwright-core'), require.resolve('axe-core')";
        let found = Command::new("node").args(["-e", packages]).output().ok().filter(|output| output.status.success());
        require(
            "playwright",
            found.ok_or("node is missing, or playwright-core and axe-core are not on the NODE_PATH"),
        )?;
        let net = Net::require(1)?;
        // Chromium aborts its requests when an interface changes.
        net.node(0).wait_for_link();
        let mut command = net.node(0).command("node");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/browser/driver.js"));
        command.arg(chromium).arg(TIMEOUT.as_millis().to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut driver = command.spawn().expect("the driver starts");
        let answers = BufReader::new(driver.stdout.take().expect("a pipe"));
        Some(Self { driver: RefCell::new((driver, answers)), net })
    }

    /// Returns the browser's network namespace. A server must run in this namespace to be reachable from the browser.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        self.net.node(0)
    }

    /// Opens a page in a new tab that shares no state with other tabs.
    #[must_use]
    pub fn open(&self, url: &str) -> Tab<'_> {
        self.open_with(url, &json!({}))
    }

    /// Opens a page with options of Playwright's `newContext`, such as `viewport`, `colorScheme` and `javaScriptEnabled`.
    #[must_use]
    pub fn open_with(&self, url: &str, options: &Value) -> Tab<'_> {
        let tab = Tab { browser: self, number: self.command(&json!(["open", options])) };
        tab.go(url);
        tab
    }

    /// Sends a command to the driver and returns the result. Panics if the command fails.
    #[track_caller]
    fn command(&self, command: &Value) -> Value {
        self.try_command(command).unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    fn try_command(&self, command: &Value) -> Result<Value, String> {
        let (driver, answers) = &mut *self.driver.borrow_mut();
        let mut line = String::new();
        let commands = driver.stdin.as_mut().expect("a pipe");
        writeln!(commands, "{command}").and_then(|()| answers.read_line(&mut line)).map_err(|e| e.to_string())?;
        let mut answer: Value = serde_json::from_str(&line).map_err(|_| "the browser's driver has ended")?;
        match answer["error"].as_str() {
            Some(error) => Err(error.to_owned()),
            None => Ok(answer["value"].take()),
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // `wait` closes the driver's standard input, which makes the driver close the browser.
        let _ = self.driver.get_mut().0.wait();
    }
}

/// A browser tab. Selectors use Playwright's syntax. Each method waits for its element, and panics if the element does
/// not appear.
#[derive(Debug)]
pub struct Tab<'b> {
    browser: &'b Browser,
    number: Value,
}

impl Tab<'_> {
    /// Calls a method of Playwright's `Page` with a list of arguments. Returns the method's result if the result is
    /// plain data.
    #[track_caller]
    pub fn call(&self, method: &str, arguments: &Value) -> Value {
        self.browser.command(&json!(["page", self.number, method, arguments]))
    }

    /// Opens a page in a new tab of the same browser profile.
    #[must_use]
    pub fn open_beside(&self, url: &str) -> Self {
        let tab = Self { browser: self.browser, number: self.browser.command(&json!(["openBeside", self.number])) };
        tab.go(url);
        tab
    }

    /// Loads a page.
    #[track_caller]
    pub fn go(&self, url: &str) {
        self.call("goto", &json!([url]));
    }

    /// Clicks on an element.
    #[track_caller]
    pub fn click(&self, selector: &str) {
        self.call("click", &json!([selector]));
    }

    /// Replaces the text of a field.
    #[track_caller]
    pub fn fill(&self, selector: &str, text: &str) {
        self.call("fill", &json!([selector, text]));
    }

    /// Presses a key, such as `Enter`, in an element.
    #[track_caller]
    pub fn press(&self, selector: &str, key: &str) {
        self.call("press", &json!([selector, key]));
    }

    /// Evaluates a JavaScript expression and returns its value.
    #[track_caller]
    pub fn evaluate(&self, expression: &str) -> Value {
        self.call("evaluate", &json!([expression]))
    }

    /// Returns the visible text of an element.
    #[track_caller]
    #[must_use]
    pub fn text(&self, selector: &str) -> String {
        self.call("innerText", &json!([selector])).as_str().unwrap_or_default().to_owned()
    }

    /// Waits until a visible element that matches `selector` contains `text`, ignoring case.
    ///
    /// # Panics
    /// Panics with the text of the page if no such element appears in time.
    #[track_caller]
    pub fn wait_for_text(&self, selector: &str, text: &str) {
        let wanted = format!("{selector}:has-text({}):visible", json!(text));
        if let Err(error) = self.browser.try_command(&json!(["page", self.number, "waitForSelector", [wanted]])) {
            panic!("{error}\n-- the page shows:\n{}", self.text("body"));
        }
    }

    /// Returns the URLs of the requests whose responses are not complete yet.
    #[must_use]
    pub fn open_requests(&self) -> Vec<String> {
        self.list("requests")
    }

    /// Asserts that no script has failed, that no security policy has blocked anything, and that `axe-core` finds no
    /// accessibility violations.
    ///
    /// # Panics
    /// Panics with the list of problems if there are any.
    #[track_caller]
    pub fn assert_sound(&self) {
        let found = [self.list("violations"), self.list("errors")].concat();
        assert!(found.is_empty(), "{}:\n{}", self.call("url", &json!([])), found.join("\n"));
    }

    /// Saves a screenshot of the window as a PNG file.
    #[track_caller]
    pub fn screenshot(&self, file: &Path) {
        self.call("screenshot", &json!([{ "path": file }]));
    }

    fn list(&self, command: &str) -> Vec<String> {
        serde_json::from_value(self.browser.command(&json!([command, self.number]))).expect("a list of texts")
    }
}

impl Drop for Tab<'_> {
    fn drop(&mut self) {
        // Ignore errors: if the browser has failed, the test has already reported the failure.
        let _ = self.browser.try_command(&json!(["close", self.number]));
    }
}
