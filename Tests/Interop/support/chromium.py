"""Controls headless Chromium with the DevTools protocol: NUL-terminated JSON over a pipe."""

import base64
import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path


class Browser:
    """A context manager that launches headless Chromium and controls a single tab."""

    def __init__(self, screenshot_dir=None):
        self.screenshot_dir = screenshot_dir

    def __enter__(self):
        executable = next(
            filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None
        )
        if not executable:
            sys.exit("Chromium not found; run apt-get install chromium")
        self.profile = tempfile.mkdtemp()
        child_read_fd, self.write_fd = os.pipe()
        self.read_fd, child_write_fd = os.pipe()

        def remap_pipes():
            # Chromium reads from descriptor 3 and writes to 4. Move both pipes to high descriptors
            # first so that dup2 can't overwrite either of them.
            fds = [os.dup(child_read_fd), os.dup(child_write_fd)]
            high_fds = [os.dup2(fd, 100 + index) for index, fd in enumerate(fds)]
            for index, fd in enumerate(high_fds):
                os.dup2(fd, 3 + index)

        self.process = subprocess.Popen(
            [
                executable,
                "--headless=new",
                "--remote-debugging-pipe",
                "--no-sandbox",
                "--disable-gpu",
                "--disable-dev-shm-usage",
                "--no-first-run",
                "--hide-scrollbars",
                f"--user-data-dir={self.profile}",
                "about:blank",
            ],
            preexec_fn=remap_pipes,
            pass_fds=(3, 4),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(child_read_fd)
        os.close(child_write_fd)
        self.last_id, self.responses, self.console_errors = 0, {}, []
        self.condition = threading.Condition(threading.RLock())
        self.session = None
        # The loader ID of the document that finished loading last.
        self.loaded_document = None
        threading.Thread(target=self.read, daemon=True).start()
        target = self.send("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.send("Target.attachToTarget", targetId=target, flatten=True)[
            "sessionId"
        ]
        for domain in ("Runtime", "Log", "Page"):
            self.send(domain + ".enable")
        self.send("Page.setLifecycleEventsEnabled", enabled=True)
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.profile, ignore_errors=True)

    def read(self):
        buffer = b""
        while chunk := os.read(self.read_fd, 1 << 16):
            *messages, buffer = (buffer + chunk).split(b"\0")
            for message in map(json.loads, messages):
                with self.condition:
                    self.handle_message(message)
                    self.condition.notify_all()

    def handle_message(self, message):
        if "id" in message:
            self.responses[message["id"]] = message
            return
        params = message.get("params", {})
        match message["method"]:
            case "Fetch.requestPaused" if "responseHeaders" not in params:
                self.write("Fetch.continueRequest", requestId=params["requestId"])
            case "Fetch.requestPaused":
                name = params["request"]["url"].split("/")[-1] or "index.html"
                headers = [
                    header
                    for header in params["responseHeaders"]
                    if header["name"] != "Content-Length"
                ]
                self.write(
                    "Fetch.fulfillRequest",
                    requestId=params["requestId"],
                    responseCode=200,
                    responseHeaders=headers,
                    body=base64.b64encode((self.assets / name).read_bytes()).decode(),
                )
            case "Page.lifecycleEvent" if params["name"] == "load":
                self.loaded_document = params["loaderId"]
            case "Runtime.exceptionThrown":
                self.console_errors.append(json.dumps(params["exceptionDetails"])[:600])
            case "Runtime.consoleAPICalled" if params["type"] in ("error", "warning", "assert"):
                self.console_errors.append(json.dumps(params["args"])[:600])
            case "Log.entryAdded" if params["entry"]["level"] in ("error", "warning"):
                # The page handles failed requests, such as a read of a missing key.
                if params["entry"]["source"] != "network":
                    self.console_errors.append(json.dumps(params["entry"])[:600])

    def write(self, method, **parameters):
        with self.condition:
            self.last_id += 1
            message = {"id": self.last_id, "method": method, "params": parameters}
            if self.session:
                message["sessionId"] = self.session
            with open(self.write_fd, "wb", closefd=False) as pipe:
                pipe.write(json.dumps(message).encode() + b"\0")
            return self.last_id

    def send(self, method, **parameters):
        request_id = self.write(method, **parameters)
        with self.condition:
            if not self.condition.wait_for(lambda: request_id in self.responses, 120):
                raise TimeoutError(method)
            response = self.responses.pop(request_id)
        if "error" in response:
            raise RuntimeError(f"{method}: {response['error']}")
        return response["result"]

    def evaluate(self, script):
        """Evaluates a JavaScript expression and returns its value, awaiting any promise."""
        result = self.send(
            "Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True
        )
        if "exceptionDetails" in result:
            raise RuntimeError(f"{script}: {result['exceptionDetails']}")
        return result["result"].get("value")

    def wait(self, script, timeout=120):
        """Waits until an expression is truthy and returns its value."""
        deadline = time.monotonic() + timeout
        while not (value := self.evaluate(script)):
            if time.monotonic() > deadline:
                text = self.evaluate("document.body.innerText")[:3000]
                raise AssertionError(
                    f"timed out waiting for: {script}\n{text}\n{self.console_errors}"
                )
            time.sleep(0.03)
        return value

    def serve_assets_from(self, directory):
        """Replaces the dashboard's embedded files with those in a directory."""
        self.assets = directory
        self.send(
            "Fetch.enable",
            patterns=[
                {"urlPattern": "*/", "resourceType": "Document", "requestStage": "Response"},
                {"urlPattern": "*/dashboard/*", "requestStage": "Response"},
            ],
        )

    @contextlib.contextmanager
    def loading(self):
        """Wraps an action that replaces the document, and waits until the new one has loaded.

        Polling can't detect that: a script may still see the old document, or fail when it goes.
        """
        previous = self.send("Page.getFrameTree")["frameTree"]["frame"]["loaderId"]
        self.loaded_document = None
        yield
        with self.condition:
            if not self.condition.wait_for(
                lambda: self.loaded_document not in (None, previous), 120
            ):
                raise TimeoutError("the page didn't load")

    def open(self, url):
        """Loads a page, even if only the fragment differs from the current one."""
        for destination in ("about:blank", url):
            with self.loading():
                self.send("Page.navigate", url=destination)
        self.wait("!!document.querySelector('main h1')")

    def go(self, fragment):
        """Navigates within the page, and waits until the page has handled that."""
        self.evaluate(f"""new Promise(resolve => {{
          const previous = location.hash
          addEventListener('hashchange', () => resolve(), {{once: true}})
          location.hash = {json.dumps(fragment)}
          if (location.hash == previous) resolve()
        }})""")

    @staticmethod
    def select(selector, text=""):
        """Returns an expression for the visible elements that match a selector and contain text."""
        return (
            f"[...document.querySelectorAll({json.dumps(selector)})].filter(element => "
            f"element.checkVisibility() && element.textContent.includes({json.dumps(text)}))"
        )

    def texts(self, selector):
        return self.evaluate(self.select(selector) + ".map(element => element.textContent)")

    def expect(self, selector, text="", count=None):
        """Waits for at least one matching element, or for an exact number of them."""
        condition = "> 0" if count is None else f"== {count}"
        self.wait(f"{self.select(selector, text)}.length {condition}")

    def click(self, selector, text=""):
        """Clicks the last matching element, which is the one in the topmost dialog."""
        self.wait(
            f"{self.select(selector, text)}.slice(-1).some(element => "
            "!element.disabled && !element.click())"
        )

    def fill(self, selector, text):
        """Replaces the value of a form field, and sends the events that typing would."""
        self.wait(f"""{self.select(selector)}.some(field => {{
          field.focus()
          field.value = {json.dumps(text)}
          return ['input', 'change'].map(name => field.dispatchEvent(new Event(name)))
        }})""")

    def choose_file(self, selector, path):
        field = self.send("Runtime.evaluate", expression=f"document.querySelector('{selector}')")
        self.send("DOM.setFileInputFiles", files=[str(path)], objectId=field["result"]["objectId"])

    def set_viewport(self, width, scheme="light"):
        """Sets the viewport width and the preferred color scheme."""
        self.send(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=900 if width > 800 else 844,
            deviceScaleFactor=1,
            mobile=width < 800,
        )
        self.send(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": scheme}],
        )

    def check_layout(self, name):
        """Checks that the page fits a phone. If requested, also saves screenshots of it."""
        for width in (1440, 390):
            for scheme in ("light", "dark") if self.screenshot_dir else ():
                self.set_viewport(width, scheme)
                time.sleep(0.3)
                image = self.send("Page.captureScreenshot", format="png")
                path = Path(self.screenshot_dir) / f"{name}-{width}-{scheme}.png"
                path.write_bytes(base64.b64decode(image["data"]))
        self.set_viewport(390)
        width = self.evaluate("document.documentElement.scrollWidth")
        assert width <= 390, f"{name} is {width} pixels wide on a phone"
        self.set_viewport(1440)
