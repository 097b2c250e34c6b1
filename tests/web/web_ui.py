"""Helpers that operate the web UI by its visible labels."""

import os
import re
import time
from pathlib import Path

from playwright.sync_api import expect

AXE = Path(__file__).parents[2] / "web/node_modules/axe-core/axe.min.js"
# axe reads the boxes of a long name as separate words, although the screen shows one. Compare such a label without spaces.
FIND_VIOLATIONS = """async within => {
  const options = { iframes: false, preload: false, resultTypes: ["violations"], elementRef: true };
  const joined = text => text.replace(/\\s/g, "");
  const isOnlySplit = (id, element) =>
    id === "label-content-name-mismatch" &&
    element.querySelector(".name > span + span") &&
    joined(element.ariaLabel ?? "").includes(joined(element.textContent));
  return (await axe.run(within, options)).violations.map(({ id, impact, nodes }) => ({
    id,
    impact,
    nodes: nodes.filter(({ element }) => !isOnlySplit(id, element)).map(({ html }) => ({ html })),
  }));
}"""
WATCH_REQUESTS = Path(__file__).with_name("watch_requests.js").read_text()
MAX_DELAY_MS = int(os.environ.get("KVORUM_WEB_DELAY_MS", "0"))
TIMEOUT_MS = 60_000
DESKTOP = {"width": 1440, "height": 900}
PHONE = {"width": 390, "height": 844}

expect.set_options(timeout=TIMEOUT_MS)


def fill_list(field, items):
    """Add chips, tick the items of a multiselect, or make them the whole of an ordered list."""
    if field.evaluate("element => element.tagName") == "INPUT":
        field.fill(" ".join(items))
        return
    if field.get_attribute("class") == "checklist":
        while (ticked := field.locator("input:checked")).count():
            ticked.first.click()
    for item in items:
        field.get_by_label(item, exact=True).check()


def fill_counts(field, counts):
    is_retention = field.get_attribute("class") == "retention"
    for name, count in counts.items():
        if not is_retention:
            field.get_by_label(name, exact=True).check()
        field.get_by_label(name if is_retention else f"Priority of {name}", exact=True).fill(str(count))


class Ui:
    """One browser tab. `errors` collects console errors, including Content-Security-Policy violations."""

    def __init__(self, page):
        self.page = page
        self.main = page.get_by_role("main")
        self.header = page.locator(".frame-header")
        self.dialog = page.get_by_role("dialog").last
        self.errors = []
        page.set_default_timeout(TIMEOUT_MS)
        page.add_init_script(f"{WATCH_REQUESTS}watchRequests({MAX_DELAY_MS})")
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("console", lambda message: message.type == "error" and self.errors.append(message.text))

    def enter_password(self, user, password):
        self.page.goto("/")
        self.page.get_by_label("User name").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.click("Log in")

    def log_in(self, user, password):
        self.enter_password(user, password)
        expect(self.header).to_be_visible()
        return self

    def go(self, link):
        """Open a page, such as `guest/100/hardware`, once the UI knows what the test has prepared."""
        self.page.goto(f"/#/{link}")
        change = self.page.evaluate("latestChange()")
        self.page.locator(f'.page-menu [aria-current=page][href^="#/{link}"]').wait_for(state="attached")
        self.wait_for("change => inventoryIncludes(change)", change)
        self.wait_until_loaded()

    def wait_until_loaded(self):
        expect(self.page.locator("[aria-busy=true]")).to_have_count(0)

    def wait_until_idle(self):
        """Wait for what a click has started: the code that it imports, its reads, and what they render."""
        self.page.evaluate("untilIdle()")

    def wait_for(self, function, argument=None):
        """Poll a JavaScript function. Playwright's own polling needs eval, which the page's policy forbids."""
        deadline = time.monotonic() + TIMEOUT_MS / 1000
        while not (result := self.page.evaluate(function, argument)):
            assert time.monotonic() < deadline, f"timed out waiting for {function}"
            self.page.wait_for_timeout(100)
        return result

    def overflows(self):
        """Return the parts of the screen that scroll sideways."""
        wider = """elements => elements.filter(one => one.scrollWidth > one.clientWidth).map(one =>
            `${one.className || one.tagName} in ${one.closest("[aria-label]")?.ariaLabel} is too wide`)"""
        return self.page.locator("html, .page, .table, dialog, .dialog-body").evaluate_all(wider)

    def click(self, name, within=None):
        (within or self.page).get_by_role("button", name=name, exact=True).click()

    def menu(self, name, item, within=None):
        self.click(name, within)
        self.page.get_by_role("menuitem", name=item, exact=True).click()

    def row(self, text):
        return self.main.locator("tbody tr:not(.group)").filter(has_text=text)

    def row_action(self, text, action):
        row = self.row(text)
        row.wait_for()
        if row.get_by_role("button", name=action, exact=True).count():
            self.click(action, row)
        else:
            self.menu("More actions", action, row)

    def field(self, label):
        return self.dialog.get_by_label(label, exact=True).filter(visible=True)

    def fill(self, values):
        """Fill the dialog by label.

        Use a bool for a check box, a Path for a file, a list for a multiselect, an order or chips, and a dict for a
        retention (`{"Daily": 7}`) or priorities (`{"n1": 2, "n2": ""}`).
        """
        for label, value in values.items():
            field = self.field(label)
            if isinstance(value, bool):
                field.set_checked(value)
            elif isinstance(value, list):
                fill_list(field, value)
            elif isinstance(value, dict):
                fill_counts(field, value)
            elif isinstance(value, Path):
                field.set_input_files(value)
            elif field.evaluate("element => element.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(str(value))

    def submit(self, values=None):
        """Fill and submit the dialog, and wait until its request and task have succeeded."""
        self.fill(values or {})
        form = self.dialog.locator("form").element_handle()
        self.wait_until_loaded()
        self.dialog.locator("[type=submit]").click()
        outcome = self.wait_for(
            "form => !form.isConnected || form.querySelector('.field-error, [role=alert]')?.textContent", form
        )
        assert outcome is True, outcome

    def add(self, button, values=None):
        """Open a form with a button, or with a `(menu, item)` pair, and submit it."""
        if isinstance(button, tuple):
            self.menu(*button)
        else:
            self.click(button)
        self.submit(values)

    def edit(self, row, values=None, action="Edit"):
        """Open a form of a table row and submit it."""
        self.row_action(row, action)
        self.submit(values)

    def expect_error(self, label, text):
        """Check that the field is marked as invalid and described by this error."""
        expect(self.field(label)).to_have_attribute("aria-invalid", "true")
        expect(self.field(label)).to_have_accessible_description(re.compile(text))

    def allow_errors(self, pattern):
        """Discard the console errors that the test caused on purpose."""
        self.errors[:] = [error for error in self.errors if not re.search(pattern, error)]

    def accessibility_problems(self, within="html", *, any_impact=False):
        """Return the axe-core findings on the current page; by default only the serious and critical ones."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(AXE.read_text())
        violations = self.page.evaluate(FIND_VIOLATIONS, within)
        return [
            f"{violation['id']}: {node['html'][:200]}"
            for violation in violations
            if any_impact or violation["impact"] in ("serious", "critical")
            for node in violation["nodes"]
        ]

    def check_accessibility(self):
        problems = self.accessibility_problems()
        assert not problems, problems
