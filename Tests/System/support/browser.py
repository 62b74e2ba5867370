"""Drives the installed Chromium with Playwright, which is imported only when a test needs it."""

import contextlib
import re
import shutil

from .node_processes import ENVIRONMENT

TIMEOUT_MS = 120_000


def expect(locator):
    """Returns Playwright's assertions, which retry until they hold."""
    from playwright import sync_api

    sync_api.expect.set_options(timeout=TIMEOUT_MS)
    return sync_api.expect(locator)


class Tab:
    """A Playwright page, and the errors and warnings that it has logged."""

    def __init__(self, page):
        self.page, self.console_errors = page, []
        page.set_default_timeout(TIMEOUT_MS)
        page.on("pageerror", lambda error: self.console_errors.append(error.stack or error.message))
        page.on("console", self.record_message)

    def record_message(self, message):
        # The page handles failed requests, such as a read of a missing key.
        is_handled = message.text.startswith("Failed to load resource")
        if message.type in ("error", "warning", "assert") and not is_handled:
            self.console_errors.append(message.text)

    def find(self, selector, text=None):
        """Locates the visible elements that match a selector and contain case-sensitive text."""
        pattern = text and re.compile(re.escape(text))
        return self.page.locator(selector, has_text=pattern).filter(visible=True)


@contextlib.contextmanager
def open_tab(home=None, **context_options):
    """Launches Chromium and yields a Tab. Fails on exit if the page has logged an error.

    Chromium trusts the authorities in the certificate database of the directory `home`.
    """
    from playwright.sync_api import sync_playwright

    environment = ENVIRONMENT | ({"HOME": str(home)} if home else {})
    # Stopping Playwright also stops the browser.
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), env=environment, args=["--disable-gpu"]
        )
        tab = Tab(browser.new_page(**context_options))
        yield tab
        # Events are delivered only during a call, so make one more.
        tab.page.close()
        assert tab.console_errors == []
