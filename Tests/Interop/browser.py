"""Opens the page of a real cluster in a headless Chromium, works through it, and kills leaders while it watches.

usage: python3 Tests/Interop/browser.py [debug|release] [--pictures FOLDER] [--edited]

  --pictures FOLDER   saves how each view looks: 1440 and 390 pixels wide, light and dark
  --edited            shows Sources/Frontends/CPage/page.html as it is now, instead of the page in the program

It drives the browser over the DevTools protocol, through a pipe: messages of JSON with a zero byte behind each."""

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

# What somebody may call a key so that it harms whoever looks at it.
HOSTILE = [
    "<img src=x onerror=\"document.title='owned'\">",
    "</script><script>document.title='owned'</script>",
    "a\"'><svg onload=document.title='owned'>",
    "javascript:document.title='owned'",
    "bidi \u202e txet\u0007\n",
    "%2e%2e/../?list#x",
]


AGREED = "document.querySelector('main h1')?.innerText == 'All three nodes agree. Any one of them may fail.'"


class Browser:
    """One tab, from `with` to the end of its block."""

    def __enter__(self):
        program = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
        if not program:
            sys.exit("there is no browser: apt-get install chromium")
        self.profile = tempfile.mkdtemp()
        inlet, self.outgoing = os.pipe()
        self.incoming, outlet = os.pipe()

        def place_pipes():
            # The browser reads its descriptor 3 and writes to 4; neither end may be lost while they are moved.
            ends = [os.dup(inlet), os.dup(outlet)]
            high = [os.dup2(end, 100 + place) for place, end in enumerate(ends)]
            for place, end in enumerate(high):
                os.dup2(end, 3 + place)

        self.program = subprocess.Popen(
            [program, "--headless=new", "--remote-debugging-pipe", "--no-sandbox", "--disable-gpu",
             "--disable-dev-shm-usage", "--no-first-run", "--hide-scrollbars", f"--user-data-dir={self.profile}", "about:blank"],
            preexec_fn=place_pipes, pass_fds=(3, 4), stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        os.close(inlet)
        os.close(outlet)
        self.number, self.answers, self.complaints = 0, {}, []
        self.arrived = threading.Condition(threading.RLock())
        self.session = None
        threading.Thread(target=self.read, daemon=True).start()
        target = self.send("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.send("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Runtime", "Log", "Page", "Network"):
            self.send(domain + ".enable")
        return self

    def __exit__(self, kind, error, trace):
        self.program.kill()
        self.program.wait()
        shutil.rmtree(self.profile, ignore_errors=True)

    def read(self):
        waiting = b""
        while piece := os.read(self.incoming, 1 << 16):
            *messages, waiting = (waiting + piece).split(b"\0")
            for message in map(json.loads, messages):
                with self.arrived:
                    self.take(message)
                    self.arrived.notify_all()

    def take(self, message):
        if "id" in message:
            self.answers[message["id"]] = message
            return
        about = message.get("params", {})
        match message["method"]:
            case "Fetch.requestPaused":
                page = (ROOT / "Sources/Frontends/CPage/page.html").read_bytes()
                self.write("Fetch.fulfillRequest", requestId=about["requestId"], responseCode=200,
                           responseHeaders=[{"name": "Content-Type", "value": "text/html; charset=utf-8"}],
                           body=base64.b64encode(page).decode())
            case "Runtime.exceptionThrown":
                self.complaints.append(json.dumps(about["exceptionDetails"])[:600])
            case "Runtime.consoleAPICalled" if about["type"] in ("error", "warning", "assert"):
                self.complaints.append(json.dumps(about["args"])[:600])
            case "Log.entryAdded" if about["entry"]["level"] in ("error", "warning"):
                self.complaints.append(json.dumps(about["entry"])[:600])

    def write(self, method, **parameters):
        with self.arrived:
            self.number += 1
            message = {"id": self.number, "method": method, "params": parameters}
            if self.session:
                message["sessionId"] = self.session
            os.write(self.outgoing, json.dumps(message).encode() + b"\0")
            return self.number

    def send(self, method, **parameters):
        number = self.write(method, **parameters)
        with self.arrived:
            if not self.arrived.wait_for(lambda: number in self.answers, 30):
                raise TimeoutError(method)
            answer = self.answers.pop(number)
        if "error" in answer:
            raise RuntimeError(f"{method}: {answer['error']}")
        return answer["result"]

    def run(self, script):
        """The value of an expression in the page; a promise is awaited."""
        result = self.send("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in result:
            raise RuntimeError(f"{script}: {result['exceptionDetails']}")
        return result["result"].get("value")

    def wait(self, script, seconds=15):
        """Waits until an expression is true, and answers its value."""
        end = time.monotonic() + seconds
        while not (value := self.run(script)):
            if time.monotonic() > end:
                raise AssertionError(f"never came true: {script}\n{self.run('document.body.innerText')}")
            time.sleep(0.02)
        return value

    def open(self, address):
        self.send("Page.navigate", url=address)
        self.wait("!!document.querySelector('main h1')?.innerText")

    def look(self, width, scheme):
        """Makes the window so wide and its colours light or dark."""
        self.send(
            "Emulation.setDeviceMetricsOverride", width=width, height=900 if width > 800 else 844,
            deviceScaleFactor=1 if width > 800 else 2, mobile=width < 800)
        self.send("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def picture(self, path):
        image = self.send("Page.captureScreenshot", format="png", captureBeyondViewport=True)
        Path(path).write_bytes(base64.b64decode(image["data"]))


class Traffic(threading.Thread):
    """Writes and reads like some programs would, so that there is something to see."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.is_over = cluster, False
        self.start()

    def run(self):
        number, node, connection = 0, 1, None
        while not self.is_over:
            try:
                connection = connection or self.cluster.connect(node)
                for _ in range(8):
                    number += 1
                    connection.request("PUT", f"/v1/keys/orders/{number % 500:04}", f"paid {number}",
                                       {"Idempotency-Key": str(uuid.UUID(int=uuid.uuid4().int))})
                    connection.getresponse().read()
                    connection.request("GET", f"/v1/keys/orders/{number % 500:04}")
                    connection.getresponse().read()
                time.sleep(0.05)
            except OSError:
                connection, node = None, node % 3 + 1
                time.sleep(0.02)


def fill(cluster):
    """Keys, locks and sessions that a person would find in a cluster."""
    for name in ("ada", "grace", "linus", "margaret"):
        cluster.put(f"users/{name}", json.dumps({"name": name, "plan": "team", "seats": len(name)}))
    cluster.put("config/limits/upload", "64 MB")
    cluster.put("config/limits/rate", "200/s")
    cluster.put("config/features/search", "on")
    for key in HOSTILE:
        cluster.put("hostile/" + key, "<b>" + key + "</b>")
    cluster.put(b"hostile/\xff\xfe", b"\x00\xff")
    for lock, label in (("deploy", "ci-runner-4"), ("billing/close-month", "billing-7c9f"), (HOSTILE[0], HOSTILE[1])):
        for place in range(2):
            asked = f"/v1/locks/{quote(lock)}?ttl=300s&label={quote(label if place == 0 else 'next-in-line')}"
            if place == 0:
                status, said = cluster.ask("POST", asked)
                assert status == 200, said
            else:
                threading.Thread(target=wait_for_lock, args=(cluster, asked + "&wait=4m"), daemon=True).start()


def wait_for_lock(cluster, asked):
    """Stands in a lock's queue until the lock or the cluster is gone."""
    try:
        cluster.ask("POST", asked, patience=300)
    except OSError:
        pass


def check_cluster(browser):
    browser.run("location.hash = 'cluster'")
    browser.wait(AGREED)
    browser.wait("document.querySelectorAll('.tag.leader').length == 1 && document.querySelectorAll('.tag.follower').length == 2")
    browser.wait("document.querySelector('#live').innerText == 'live'")
    browser.wait(r"/Node \d leads since .* writes?\/s/.test(document.querySelector('.sub').innerText)")


def check_raft(browser):
    browser.run("location.hash = 'raft'")
    browser.wait(r"/Node \d leads in term \d+: [23] of 3 voted for it/.test(document.querySelector('.tale').innerText)")
    # Entries are on their way: the picture changes.
    shot = "document.querySelector('.raft canvas').toDataURL()"
    before = browser.run(shot)
    browser.wait(f"{shot} != {json.dumps(before)}")


def check_keys(browser):
    browser.run("location.hash = 'keys'")
    browser.wait("[...document.querySelectorAll('.folder')].some(folder => folder.innerText.startsWith('orders/'))")
    click = "[...document.querySelectorAll({0})].find(item => item.innerText.includes({1})).click()"
    browser.run(click.format("'.folder'", "'users/'"))
    browser.wait("document.querySelectorAll('button.entry').length == 4")
    browser.run(click.format("'button.entry'", "'grace'"))
    browser.wait("document.querySelector('.value pre')?.innerText.includes('\"seats\": 5')")
    browser.run(click.format("'.folder'", "'hostile/'"))
    browser.wait(f"document.querySelectorAll('button.entry').length == {len(HOSTILE) + 1}")
    for place in range(len(HOSTILE) + 1):
        browser.run(f"document.querySelectorAll('button.entry')[{place}].click()")
        browser.wait(f"document.querySelectorAll('button.entry')[{place}]?.getAttribute('aria-selected') == 'true' && !!document.querySelector('.value pre')")
    check_harmless(browser)


def check_harmless(browser):
    assert browser.run("document.title").startswith("Roost"), "a name has become a script"
    strangers = browser.run("document.querySelectorAll('main img, main script, main svg, main b > b').length")
    assert strangers == 0, "a name has become an element"


def check_lists(browser):
    browser.run("location.hash = 'locks'")
    browser.wait("document.querySelectorAll('.line:not(.head)').length == 3")
    browser.wait("document.querySelector('main').innerText.includes('ci-runner-4') && document.querySelector('main').innerText.includes('next-in-line')")
    check_harmless(browser)
    browser.run("location.hash = 'sessions'")
    browser.wait("document.querySelectorAll('.line.session:not(.head)').length >= 3")
    check_harmless(browser)


def kill_leader(cluster, browser):
    """Kills the leader while a page of another node is open; answers after how many seconds the page shows it."""
    leader = None
    # A node that has just started again may not know the leader yet.
    while leader is None:
        leader = json.loads(cluster.ask("GET", "/v1/status")[1])["leader"]
    other = leader % 3 + 1
    browser.open(f"http://127.0.0.1:{cluster.port + other - 1}/")
    check_cluster(browser)
    # The page's own clock is the wall's, as this program's is.
    browser.run("""window.seen = new Promise(resolve => {
      const look = () => document.querySelector('main h1').innerText.startsWith('All three') || resolve(Date.now())
      new MutationObserver(look).observe(document.querySelector('main'), {subtree: true, childList: true, characterData: true})
    }); 0""")
    killed = time.time()
    os.kill(cluster.process(leader), 9)
    shown = browser.run("window.seen") / 1000 - killed
    browser.wait(f"document.querySelector('main h1').innerText == 'Node {leader} does not answer. If another one fails, writes stop.'")
    browser.wait("document.querySelectorAll('.tag.leader').length == 1 && document.querySelectorAll('.tag.silent').length == 1")
    browser.wait("[...document.querySelectorAll('.event')].some(event => /Node . leads, term/.test(event.innerText))")
    return leader, shown


def check_token(cluster, browser, folder):
    """A cluster that checks rights: the page asks for a token, and shows what its user may see."""
    def kvctl(*words):
        command = [cluster.programs / "kvctl", "--endpoints", f"127.0.0.1:{cluster.port}", *words]
        return subprocess.run(command, check=True, text=True, capture_output=True).stdout.strip()

    kvctl("user", "set", "viewer", "look", "read users/")
    token = kvctl("user", "token", "viewer", "--label", "page")
    admin = kvctl("auth", "on")
    browser.open(f"http://127.0.0.1:{cluster.port}/")
    browser.wait("document.querySelector('main h1').innerText == 'This cluster checks who asks.'")
    enter = "document.querySelector('form input').value = {0}; document.querySelector('form button').click()"
    browser.run(enter.format("'wrong'"))
    browser.wait("!!document.querySelector('.sub .failed')")
    if folder:
        take_pictures(browser, folder, "token-", ["cluster"])
    browser.run(enter.format(json.dumps(token)))
    browser.wait(AGREED)
    browser.run("location.hash = 'keys'")
    browser.wait("!!document.querySelector('.card.empty')?.innerText")
    browser.run("location.hash = 'sessions'")
    browser.wait("/session/.test(document.querySelector('main h1').innerText)")
    # The token outlives a new look at the page, and what it is good for ends when it is taken away.
    browser.open(f"http://127.0.0.1:{cluster.port}/#cluster")
    browser.wait(AGREED)
    (Path(cluster.home) / "admin").write_text(admin)
    kvctl("--token-file", f"{cluster.home}/admin", "user", "revoke", "viewer", "page")
    browser.wait("document.querySelector('main h1').innerText == 'This cluster checks who asks.'")
    another = kvctl("--token-file", f"{cluster.home}/admin", "user", "token", "viewer", "--label", "other")
    browser.run(enter.format(json.dumps(another)))
    browser.wait(AGREED)
    assert browser.run("document.querySelectorAll('nav a').length") == 5, "the views can't be chosen any more"
    refusals = [complaint for complaint in browser.complaints if "Failed to load resource" not in complaint]
    assert not refusals, "the console has:\n" + "\n".join(refusals)


def take_pictures(browser, folder, name, views):
    for view in views:
        browser.run(f"location.hash = '{view}'")
        for width in (1440, 390):
            for scheme in ("light", "dark"):
                browser.look(width, scheme)
                time.sleep(0.7)
                browser.picture(f"{folder}/{name}{view}-{width}-{scheme}.png")
    browser.look(1440, "light")


def main():
    words = sys.argv[1:]
    folder = words[words.index("--pictures") + 1] if "--pictures" in words else None
    build = "debug" if "debug" in words else "release"
    with Cluster("browser", 19501, build) as cluster, Browser() as browser:
        fill(cluster)
        traffic = Traffic(cluster)
        browser.look(1440, "light")
        if "--edited" in words:
            browser.send("Fetch.enable", patterns=[{"urlPattern": "*/", "resourceType": "Document"}])
        browser.open(f"http://127.0.0.1:{cluster.port}/")
        check_cluster(browser)
        check_raft(browser)
        check_keys(browser)
        if folder:
            browser.run("[...document.querySelectorAll('.folder')].find(item => item.innerText.startsWith('users/')).click()")
            browser.wait("document.querySelectorAll('button.entry').length == 4")
            browser.run("document.querySelectorAll('button.entry')[0].click()")
            take_pictures(browser, folder, "", ["keys"])
        check_lists(browser)
        if folder:
            time.sleep(30)
            take_pictures(browser, folder, "", ["cluster", "raft", "locks", "sessions"])
        times = []
        for _ in range(3):
            leader, shown = kill_leader(cluster, browser)
            times.append(shown)
            if folder and len(times) == 1:
                take_pictures(browser, folder, "down-", ["cluster", "raft"])
            cluster.do("restart", str(leader))
            check_cluster(browser)
        assert not browser.complaints, "the console has:\n" + "\n".join(browser.complaints)
        assert statistics.median(times) < 0.5, f"killed leaders were shown after {times} s"
        # The node behind the page itself is lost: the page says so, and where to go.
        asked = int(browser.run("location.port")) - cluster.port + 1
        os.kill(cluster.process(asked), 9)
        browser.wait(f"document.querySelector('main h1').innerText == 'Node {asked} does not answer. What you see is old.'")
        assert browser.run("document.querySelectorAll('.sub a').length") == 2
        cluster.do("restart", str(asked))
        check_cluster(browser)
        traffic.is_over = True
        check_token(cluster, browser, folder)
    print("browser: passed; killed leaders were shown after " + ", ".join(f"{shown * 1000:.0f} ms" for shown in times))


if __name__ == "__main__":
    main()
