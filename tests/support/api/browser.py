"""Chromium, and somebody who uses the console in it."""

from pathlib import Path

import pytest
from playwright.sync_api import expect

from scripts.console.stage import chromium

PATIENCE_MS = 60_000
AXE = Path(__file__).parents[2] / "api/console/node/node_modules/axe-core/axe.min.js"


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=PATIENCE_MS)
    with chromium() as browser:
        yield browser


def check_fit_and_axe(me, width):
    if not me.page.evaluate("'axe' in window"):
        me.page.evaluate(AXE.read_text())
    found = me.page.evaluate("axe.run({resultTypes: ['violations']}).then((all) => all.violations)")
    assert [(me.page.url, each["id"], each["nodes"][0]["html"]) for each in found] == []
    assert me.page.evaluate("document.documentElement.scrollWidth") <= width, me.page.url


class Person:
    def __init__(self, browser, stage):
        self.url = stage.url
        self.page = browser.new_page(ignore_https_errors=True)  # the cluster's own authority
        self.page.set_default_timeout(PATIENCE_MS)
        self.faults, self._dropped = [], []
        self.page.on("requestfailed", lambda request: self._dropped.append(request))
        self.page.on("pageerror", lambda error: self.faults.append(error.stack))
        self.page.on(
            "console", lambda said: "Content Security" in said.text and self.faults.append(said.text)
        )

    def open(self, path):
        """Chromium drops the requests that it has queued when a container's link gets an address."""
        self._dropped.clear()
        self.page.goto(f"{self.url}#/{path}")
        while any(
            "ERR_NETWORK_CHANGED" in it.failure and it.resource_type != "fetch" for it in self._dropped
        ):
            self._dropped.clear()
            self.page.reload()

    def the(self, role, name):
        return self.page.get_by_role(role, name=name, exact=True)

    def sees(self, text):
        expect(self.page.locator("main")).to_contain_text(text)

    def does(self, verb, command, button="", **fields):
        self.the("button", button or verb).click()
        dialog = self.page.get_by_role("dialog")
        for label, value in fields.items():
            dialog.get_by_label(label).fill(value)
        expect(dialog).to_contain_text(command)
        dialog.get_by_role("button", name=verb).click()
        expect(dialog).to_have_count(0)

    def opens_a_task(self, service="web"):
        self.open(f"services/{service}?q=running")
        self.the("table", "tasks").get_by_role("link").first.click()
        expect(self.the("table", "containers")).to_contain_text("running")

    def signs_in(self, key, secret):
        self.page.get_by_label("Access key ID").fill(key)
        self.page.get_by_label("Secret access key").fill(secret)
        self.page.keyboard.press("Enter")
