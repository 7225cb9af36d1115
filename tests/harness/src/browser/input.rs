//! Reads a page's elements and operates them as a user does.
//!
//! Each method panics if the browser does not respond, or if an element that it waits for does not appear.

use serde_json::{Value, json};

use super::Browser;

impl Browser {
    /// Sets the size of the window's content, in CSS pixels.
    #[track_caller]
    pub fn resize(&mut self, width: u32, height: u32) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.command("Emulation.setDeviceMetricsOverride", size);
    }

    /// Returns the number of elements that match a CSS selector.
    #[track_caller]
    pub fn count(&mut self, selector: &str) -> u64 {
        self.value(&format!("{}.length", all(selector))).as_u64().unwrap_or_default()
    }

    /// Returns the visible text of each element that matches a CSS selector.
    #[track_caller]
    pub fn texts(&mut self, selector: &str) -> Vec<String> {
        serde_json::from_value(self.value(&texts_of(selector))).unwrap_or_default()
    }

    /// Waits until the elements that match a CSS selector have exactly these texts, in order.
    #[track_caller]
    pub fn wait_for_texts(&mut self, selector: &str, expected: &[&str]) {
        let (found, expected) = (texts_of(selector), json!(expected));
        self.wait_until(&format!("JSON.stringify({found}) === JSON.stringify({expected})"));
    }

    /// Waits until the page's visible text contains `text`.
    #[track_caller]
    pub fn wait_for_text(&mut self, text: &str) {
        self.wait_until(&format!("document.body.innerText.includes({})", json!(text)));
    }

    /// Waits until an element matches a CSS selector.
    #[track_caller]
    pub fn wait_for_element(&mut self, selector: &str) {
        self.wait_until(&format!("{}.length > 0", all(selector)));
    }

    /// Clicks the first enabled element that matches a CSS selector, once there is one.
    #[track_caller]
    pub fn click(&mut self, selector: &str) {
        self.click_first(&all(selector));
    }

    /// Like [`click`](Self::click), for the element whose whole text is `text`.
    #[track_caller]
    pub fn click_text(&mut self, selector: &str, text: &str) {
        let has_text = format!("(element) => element.textContent.trim() === {}", json!(text));
        self.click_first(&format!("{}.filter({has_text})", all(selector)));
    }

    /// Replaces the text of an input field, which keeps the focus.
    #[track_caller]
    pub fn fill(&mut self, selector: &str, text: &str) {
        let field = format!("{}.find((element) => !element.disabled)", all(selector));
        self.wait_until(&format!("({field}.focus(), {field}.select(), true)"));
        match text {
            "" => self.press("Backspace"),
            _ => self.command("Input.insertText", json!({ "text": text })),
        }
    }

    /// Presses and releases a key: a character, or a name such as `Enter` or `ArrowDown`.
    #[track_caller]
    pub fn press(&mut self, key: &str) {
        let (code, text) = match key {
            "Backspace" => (8, ""),
            "Tab" => (9, ""),
            "Enter" => (13, "\r"),
            "Escape" => (27, ""),
            "PageUp" => (33, ""),
            "PageDown" => (34, ""),
            "End" => (35, ""),
            "Home" => (36, ""),
            "ArrowLeft" => (37, ""),
            "ArrowUp" => (38, ""),
            "ArrowRight" => (39, ""),
            "ArrowDown" => (40, ""),
            _ => (0, key),
        };
        for (kind, text) in [("keyDown", text), ("keyUp", "")] {
            let event =
                json!({ "type": kind, "key": key, "text": text, "windowsVirtualKeyCode": code });
            self.command("Input.dispatchKeyEvent", event);
        }
    }

    /// Drags the mouse over the first element that matches a CSS selector. The positions are
    /// fractions of its width and height.
    #[track_caller]
    pub fn drag(&mut self, selector: &str, from: (f64, f64), to: (f64, f64)) {
        self.wait_for_element(selector);
        let bounds = self.value(&format!(
            "((element) => (element.scrollIntoView({{ block: 'center' }}), \
              element.getBoundingClientRect().toJSON()))({}[0])",
            all(selector)
        ));
        let side = |name: &str| bounds[name].as_f64().unwrap_or_default();
        for (kind, (x, y)) in [
            ("mouseMoved", from),
            ("mousePressed", from),
            ("mouseMoved", to),
            ("mouseReleased", to),
        ] {
            let (x, y) = (side("x") + x * side("width"), side("y") + y * side("height"));
            let event = json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": 1 });
            self.command("Input.dispatchMouseEvent", event);
        }
    }

    /// Finds and clicks in one step, so that an update of the page cannot move the element between them.
    #[track_caller]
    fn click_first(&mut self, elements: &str) {
        self.wait_until(&format!(
            "((element) => (element.focus(), element.click(), true))\
             ({elements}.find((element) => !element.disabled && element.checkVisibility()))"
        ));
    }

    #[track_caller]
    fn command(&mut self, method: &str, params: Value) {
        if let Err(error) = self.call(method, params) {
            panic!("{error}");
        }
    }
}

/// Returns an expression for the array of elements that match a CSS selector.
fn all(selector: &str) -> String {
    format!("[...document.querySelectorAll({})]", json!(selector))
}

fn texts_of(selector: &str) -> String {
    format!("{}.map((element) => (element.innerText ?? element.textContent).trim())", all(selector))
}
