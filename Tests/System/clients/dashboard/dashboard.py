"""The steps and checks that the tests of several views share."""

import re
from urllib.parse import quote, urlsplit

from support.browser import expect
from support.node_processes import ROOT

SOURCE_DIR = ROOT / "Sources/Frontends/CAssets/Assets/Dashboard"
DESKTOP = {"width": 1440, "height": 900}
PHONE = {"width": 390, "height": 844}
POSITIVE_NUMBER = re.compile("^[1-9]")


class Dashboard:
    """The dashboard in a browser tab."""

    def __init__(self, tab, picture_dir):
        self.page, self.find, self.console_errors = tab.page, tab.find, tab.console_errors
        self.picture_dir = picture_dir

    def serve_source_files(self):
        """Replaces the files that are embedded in kvd, but keeps the headers that it sends."""

        def serve(route):
            path = SOURCE_DIR / (urlsplit(route.request.url).path.split("/")[-1] or "index.html")
            route.fulfill(response=route.fetch(), status=200, body=path.read_bytes())

        self.page.route(re.compile(r"^\w+://[^/]+/(dashboard/.*|#.*)?$"), serve)

    def load(self, url):
        """Loads a page, even if only the fragment differs from the current one."""
        self.page.goto("about:blank")
        self.page.goto(url)
        expect(self.page.locator("main h1")).to_be_attached()

    def open(self, access, fragment=""):
        """Loads a view, and signs in if there is a user."""
        self.load(f"{access.url}/#{fragment}")
        if access.token:
            # The tab remembers a token for each address.
            if not self.page.evaluate("sessionStorage.length"):
                self.sign_in(access.token)
            expect(self.find("#account", access.user)).to_be_visible()

    def sign_in(self, token):
        self.find(".sign-in input").fill(token)
        self.find(".sign-in button").click()
        # The timeline shows the past while the pointer is over it.
        self.page.mouse.move(0, 0)

    def go(self, fragment):
        """Navigates within the page, and waits until the page has handled that."""
        script = """fragment => new Promise(resolve => {
          const previous = location.hash
          addEventListener('hashchange', () => resolve(), {once: true})
          location.hash = fragment
          if (location.hash == previous) resolve()
        })"""
        self.page.evaluate(script, fragment)

    def show_key(self, key):
        self.go("key/" + quote(key))
        expect(self.find(".key h2")).to_be_visible()

    def save(self, label="Save"):
        self.find("dialog .primary", label).click()
        expect(self.find("dialog")).to_have_count(0)

    def edit(self, text=None):
        self.find(".key button", "Edit").click()
        if text is not None:
            self.find("textarea").fill(text)
        self.save()

    def total(self, label):
        """Locates one of the Cluster view's totals."""
        return self.find(".totals .facts > div", label).locator("dd")

    def check_no_injection(self):
        assert self.page.title() != "owned", "an injected script was executed"
        injected = self.page.locator("main :is(img, script, svg)")
        assert injected.count() == 0, "a name was rendered as unescaped HTML"

    def check_layout(self, name):
        """Checks that the page fits a phone. With --pictures, also saves screenshots of it."""
        for size in DESKTOP, PHONE:
            self.page.set_viewport_size(size)
            for scheme in ("dark", "light") if self.picture_dir else ():
                self.page.emulate_media(color_scheme=scheme)
                self.page.wait_for_timeout(300)
                self.page.screenshot(path=self.picture_dir / f"{name}-{size['width']}-{scheme}.png")
        # Without this, a phone would lay the page out at a desktop's width.
        assert "width=device-width" in self.page.locator("[name=viewport]").get_attribute("content")
        width = self.page.evaluate("document.documentElement.scrollWidth")
        assert width <= PHONE["width"], f"{name} is too wide for a phone"
        self.page.set_viewport_size(DESKTOP)
