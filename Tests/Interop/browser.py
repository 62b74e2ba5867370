"""Tests the dashboard in headless Chromium against a local cluster, including leader failures.

usage: python3 Tests/Interop/browser.py [debug|release] [--pictures DIRECTORY] [--edited]

  --pictures DIRECTORY  save screenshots of each view (1440 and 390 pixels wide, light and dark)
  --edited              load Sources/Frontends/CPage/page.html instead of the copy embedded in kvd

The script controls the browser with the DevTools protocol, sending NUL-terminated JSON over a pipe.
"""

import base64
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path
from urllib.parse import quote

from local_cluster import ROOT, Cluster

# Key names that attempt script injection, text spoofing, or path traversal.
MALICIOUS_KEYS = [
    "<img src=x onerror=\"document.title='owned'\">",
    "</script><script>document.title='owned'</script>",
    "a\"'><svg onload=document.title='owned'>",
    "javascript:document.title='owned'",
    "bidi \u202e txet\u0007\n",
    "%2e%2e/../?list#x",
]


IS_HEALTHY = "document.querySelector('main h1')?.innerText == 'All three nodes agree. The cluster can lose one of them.'"


class Browser:
    """A context manager that launches headless Chromium and controls a single tab."""

    def __enter__(self):
        executable = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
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
            [executable, "--headless=new", "--remote-debugging-pipe", "--no-sandbox", "--disable-gpu",
             "--disable-dev-shm-usage", "--no-first-run", "--hide-scrollbars", f"--user-data-dir={self.profile}", "about:blank"],
            preexec_fn=remap_pipes, pass_fds=(3, 4), stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        os.close(child_read_fd)
        os.close(child_write_fd)
        self.last_id, self.responses, self.console_errors = 0, {}, []
        self.condition = threading.Condition(threading.RLock())
        self.session = None
        threading.Thread(target=self.read, daemon=True).start()
        target = self.send("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.send("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Runtime", "Log", "Page", "Network"):
            self.send(domain + ".enable")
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
            case "Fetch.requestPaused":
                page = (ROOT / "Sources/Frontends/CPage/page.html").read_bytes()
                self.write("Fetch.fulfillRequest", requestId=params["requestId"], responseCode=200,
                           responseHeaders=[{"name": "Content-Type", "value": "text/html; charset=utf-8"}],
                           body=base64.b64encode(page).decode())
            case "Runtime.exceptionThrown":
                self.console_errors.append(json.dumps(params["exceptionDetails"])[:600])
            case "Runtime.consoleAPICalled" if params["type"] in ("error", "warning", "assert"):
                self.console_errors.append(json.dumps(params["args"])[:600])
            case "Log.entryAdded" if params["entry"]["level"] in ("error", "warning"):
                self.console_errors.append(json.dumps(params["entry"])[:600])

    def write(self, method, **parameters):
        with self.condition:
            self.last_id += 1
            message = {"id": self.last_id, "method": method, "params": parameters}
            if self.session:
                message["sessionId"] = self.session
            os.write(self.write_fd, json.dumps(message).encode() + b"\0")
            return self.last_id

    def send(self, method, **parameters):
        request_id = self.write(method, **parameters)
        with self.condition:
            if not self.condition.wait_for(lambda: request_id in self.responses, 30):
                raise TimeoutError(method)
            response = self.responses.pop(request_id)
        if "error" in response:
            raise RuntimeError(f"{method}: {response['exc_value']}")
        return response["result"]

    def evaluate(self, script):
        """Evaluates a JavaScript expression and returns its value, awaiting any promise."""
        result = self.send("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in result:
            raise RuntimeError(f"{script}: {result['exceptionDetails']}")
        return result["result"].get("value")

    def wait(self, script, timeout=15):
        """Waits until an expression is truthy and returns its value."""
        deadline = time.monotonic() + timeout
        while not (value := self.evaluate(script)):
            if time.monotonic() > deadline:
                raise AssertionError(f"timed out waiting for: {script}\n{self.evaluate('document.body.innerText')}")
            time.sleep(0.02)
        return value

    def open(self, url):
        self.send("Page.navigate", url=url)
        self.wait("!!document.querySelector('main h1')?.innerText")

    def set_viewport(self, width, scheme):
        """Sets the viewport width and the preferred color scheme."""
        self.send(
            "Emulation.setDeviceMetricsOverride", width=width, height=900 if width > 800 else 844,
            deviceScaleFactor=1 if width > 800 else 2, mobile=width < 800)
        self.send("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def save_screenshot(self, path):
        image = self.send("Page.captureScreenshot", format="png", captureBeyondViewport=True)
        Path(path).write_bytes(base64.b64decode(image["data"]))


class TrafficGenerator(threading.Thread):
    """Generates background reads and writes so that the dashboard has activity to display."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.should_stop = cluster, False
        self.start()

    def run(self):
        sequence, node, connection = 0, 1, None
        while not self.should_stop:
            try:
                connection = connection or self.cluster.connect(node)
                for _ in range(8):
                    sequence += 1
                    connection.request("PUT", f"/v1/keys/orders/{sequence % 500:04}", f"paid {sequence}",
                                       {"Idempotency-Key": str(uuid.UUID(int=uuid.uuid4().int))})
                    connection.getresponse().read()
                    connection.request("GET", f"/v1/keys/orders/{sequence % 500:04}")
                    connection.getresponse().read()
                time.sleep(0.05)
            except OSError:
                connection, node = None, node % 3 + 1
                time.sleep(0.02)


def populate(cluster):
    """Populates the cluster with sample keys, locks, and sessions."""
    for name in ("ada", "grace", "linus", "margaret"):
        cluster.put(f"users/{name}", json.dumps({"name": name, "plan": "team", "seats": len(name)}))
    cluster.put("config/limits/upload", "64 MB")
    cluster.put("config/limits/rate", "200/s")
    cluster.put("config/features/search", "on")
    for key in MALICIOUS_KEYS:
        cluster.put("hostile/" + key, "<b>" + key + "</b>")
    cluster.put(b"hostile/\xff\xfe", b"\x00\xff")
    for lock, label in (("deploy", "ci-runner-4"), ("billing/close-month", "billing-7c9f"), (MALICIOUS_KEYS[0], MALICIOUS_KEYS[1])):
        for index in range(2):
            path = f"/v1/locks/{quote(lock)}?ttl=300s&label={quote(label if index == 0 else 'next-in-line')}"
            if index == 0:
                status, body = cluster.request("POST", path)
                assert status == 200, body
            else:
                threading.Thread(target=wait_for_lock, args=(cluster, path + "&wait=4m"), daemon=True).start()


def wait_for_lock(cluster, path):
    """Waits for a lock, ignoring the connection error when the cluster shuts down."""
    try:
        cluster.request("POST", path, timeout=300)
    except OSError:
        pass


def check_cluster_view(browser):
    browser.evaluate("location.hash = 'cluster'")
    browser.wait(IS_HEALTHY)
    browser.wait("document.querySelectorAll('.tag.leader').length == 1 && document.querySelectorAll('.tag.follower').length == 2")
    browser.wait("document.querySelector('#live').innerText == 'live'")
    browser.wait(r"/Node \d has been leader since .* writes?\/s/.test(document.querySelector('.sub').innerText)")


def check_raft_view(browser):
    browser.evaluate("location.hash = 'raft'")
    browser.wait(r"/Node \d is the leader in term \d+: [23] of 3 voted for it/.test(document.querySelector('.explanation').innerText)")
    # The canvas should animate while entries are being replicated.
    canvas_data = "document.querySelector('.raft canvas').toDataURL()"
    before = browser.evaluate(canvas_data)
    browser.wait(f"{canvas_data} != {json.dumps(before)}")


def check_keys_view(browser):
    browser.evaluate("location.hash = 'keys'")
    browser.wait("[...document.querySelectorAll('.folder')].some(folder => folder.innerText.startsWith('orders/'))")
    click = "[...document.querySelectorAll({0})].find(item => item.innerText.includes({1})).click()"
    browser.evaluate(click.format("'.folder'", "'users/'"))
    browser.wait("document.querySelectorAll('button.entry').length == 4")
    browser.evaluate(click.format("'button.entry'", "'grace'"))
    browser.wait("document.querySelector('.value pre')?.innerText.includes('\"seats\": 5')")
    browser.evaluate(click.format("'.folder'", "'hostile/'"))
    browser.wait(f"document.querySelectorAll('button.entry').length == {len(MALICIOUS_KEYS) + 1}")
    for index in range(len(MALICIOUS_KEYS) + 1):
        browser.evaluate(f"document.querySelectorAll('button.entry')[{index}].click()")
        browser.wait(f"document.querySelectorAll('button.entry')[{index}]?.getAttribute('aria-selected') == 'true' && !!document.querySelector('.value pre')")
    check_no_injection(browser)


def check_no_injection(browser):
    assert browser.evaluate("document.title").startswith("Roost"), "an injected script was executed"
    injected_count = browser.evaluate("document.querySelectorAll('main img, main script, main svg, main b > b').length")
    assert injected_count == 0, "a name was rendered as unescaped HTML"


def check_locks_and_sessions(browser):
    browser.evaluate("location.hash = 'locks'")
    browser.wait("document.querySelectorAll('.line:not(.head)').length == 3")
    browser.wait("document.querySelector('main').innerText.includes('ci-runner-4') && document.querySelector('main').innerText.includes('next-in-line')")
    check_no_injection(browser)
    browser.evaluate("location.hash = 'sessions'")
    browser.wait("document.querySelectorAll('.line.session:not(.head)').length >= 3")
    check_no_injection(browser)


def kill_leader(cluster, browser):
    """Kills the leader and returns its ID and the seconds until a follower's dashboard updates."""
    leader = None
    # A node that just restarted may not know the leader yet.
    while leader is None:
        leader = json.loads(cluster.request("GET", "/v1/status")[1])["leader"]
    follower = leader % 3 + 1
    browser.open(f"http://127.0.0.1:{cluster.port + follower - 1}/")
    check_cluster_view(browser)
    # Date.now() and time.time() both read the wall clock, so their values are comparable.
    browser.evaluate("""window.failureDetected = new Promise(resolve => {
      const check = () => document.querySelector('main h1').innerText.startsWith('All three') || resolve(Date.now())
      new MutationObserver(check).observe(document.querySelector('main'), {subtree: true, childList: true, characterData: true})
    }); 0""")
    killed_at = time.time()
    os.kill(cluster.pid(leader), 9)
    delay = browser.evaluate("window.failureDetected") / 1000 - killed_at
    browser.wait(f"document.querySelector('main h1').innerText == 'Node {leader} is unreachable. If another node fails, writes stop.'")
    browser.wait("document.querySelectorAll('.tag.leader').length == 1 && document.querySelectorAll('.tag.silent').length == 1")
    browser.wait("[...document.querySelectorAll('.event')].some(event => /Node . became leader in term/.test(event.innerText))")
    return leader, delay


def check_authentication(cluster, browser, screenshot_dir):
    """Checks that the dashboard prompts for a token and respects the user's permissions."""
    def kvctl(*args):
        command = [cluster.bin_dir / "kvctl", "--endpoints", f"127.0.0.1:{cluster.port}", *args]
        return subprocess.run(command, check=True, text=True, capture_output=True).stdout.strip()

    kvctl("user", "set", "viewer", "look", "read users/")
    token = kvctl("user", "token", "viewer", "--label", "page")
    admin_token = kvctl("auth", "on")
    browser.open(f"http://127.0.0.1:{cluster.port}/")
    browser.wait("document.querySelector('main h1').innerText == 'Authentication required'")
    submit_token = "document.querySelector('form input').value = {0}; document.querySelector('form button').click()"
    browser.evaluate(submit_token.format("'wrong'"))
    browser.wait("!!document.querySelector('.sub .failed')")
    if screenshot_dir:
        take_screenshots(browser, screenshot_dir, "token-", ["cluster"])
    browser.evaluate(submit_token.format(json.dumps(token)))
    browser.wait(IS_HEALTHY)
    browser.evaluate("location.hash = 'keys'")
    browser.wait("!!document.querySelector('.card.empty')?.innerText")
    browser.evaluate("location.hash = 'sessions'")
    browser.wait("/session/.test(document.querySelector('main h1').innerText)")
    # The token persists across navigation, and revoking it signs the user out.
    browser.open(f"http://127.0.0.1:{cluster.port}/#cluster")
    browser.wait(IS_HEALTHY)
    (Path(cluster.home) / "admin").write_text(admin_token)
    kvctl("--token-file", f"{cluster.home}/admin", "user", "revoke", "viewer", "page")
    browser.wait("document.querySelector('main h1').innerText == 'Authentication required'")
    new_token = kvctl("--token-file", f"{cluster.home}/admin", "user", "token", "viewer", "--label", "other")
    browser.evaluate(submit_token.format(json.dumps(new_token)))
    browser.wait(IS_HEALTHY)
    assert browser.evaluate("document.querySelectorAll('nav a').length") == 5, "navigation links are missing"
    unexpected = [message for message in browser.console_errors if "Failed to load resource" not in message]
    assert not unexpected, "unexpected console errors:\n" + "\n".join(unexpected)


def take_screenshots(browser, screenshot_dir, prefix, views):
    for view in views:
        browser.evaluate(f"location.hash = '{view}'")
        for width in (1440, 390):
            for scheme in ("light", "dark"):
                browser.set_viewport(width, scheme)
                time.sleep(0.7)
                browser.save_screenshot(f"{screenshot_dir}/{prefix}{view}-{width}-{scheme}.png")
    browser.set_viewport(1440, "light")


def main():
    args = sys.argv[1:]
    screenshot_dir = args[args.index("--pictures") + 1] if "--pictures" in args else None
    build = "debug" if "debug" in args else "release"
    with Cluster("browser", 19501, build) as cluster, Browser() as browser:
        populate(cluster)
        traffic = TrafficGenerator(cluster)
        browser.set_viewport(1440, "light")
        if "--edited" in args:
            browser.send("Fetch.enable", patterns=[{"urlPattern": "*/", "resourceType": "Document"}])
        browser.open(f"http://127.0.0.1:{cluster.port}/")
        check_cluster_view(browser)
        check_raft_view(browser)
        check_keys_view(browser)
        if screenshot_dir:
            browser.evaluate("[...document.querySelectorAll('.folder')].find(item => item.innerText.startsWith('users/')).click()")
            browser.wait("document.querySelectorAll('button.entry').length == 4")
            browser.evaluate("document.querySelectorAll('button.entry')[0].click()")
            take_screenshots(browser, screenshot_dir, "", ["keys"])
        check_locks_and_sessions(browser)
        if screenshot_dir:
            time.sleep(30)
            take_screenshots(browser, screenshot_dir, "", ["cluster", "raft", "locks", "sessions"])
        delays = []
        for _ in range(3):
            leader, delay = kill_leader(cluster, browser)
            delays.append(delay)
            if screenshot_dir and len(delays) == 1:
                take_screenshots(browser, screenshot_dir, "down-", ["cluster", "raft"])
            cluster.run("restart", str(leader))
            check_cluster_view(browser)
        assert not browser.console_errors, "unexpected console errors:\n" + "\n".join(browser.console_errors)
        assert statistics.median(delays) < 0.5, f"median failure detection time exceeds 0.5 s: {delays}"
        # If the node serving the dashboard fails, the dashboard reports it and links to the others.
        serving_node = int(browser.evaluate("location.port")) - cluster.port + 1
        os.kill(cluster.pid(serving_node), 9)
        browser.wait(f"document.querySelector('main h1').innerText == 'Node {serving_node} is not responding. This data is out of date.'")
        assert browser.evaluate("document.querySelectorAll('.sub a').length") == 2
        cluster.run("restart", str(serving_node))
        check_cluster_view(browser)
        traffic.should_stop = True
        check_authentication(cluster, browser, screenshot_dir)
    print("browser: passed; leader failures detected in " + ", ".join(f"{delay * 1000:.0f} ms" for delay in delays))


if __name__ == "__main__":
    main()
