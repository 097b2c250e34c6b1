"""Opens the pages and dialogs that the UI offers, and checks each at every width."""

import re
from pathlib import Path

from web_ui import PHONE

OUTPUT = Path(__file__).parents[2] / "build/tour"
LAPTOP = {"width": 1280, "height": 800}
VIEWS = [(PHONE, "dark"), ({"width": 1920, "height": 1080}, "dark"), (LAPTOP, "light")]

# A write is counted and never sent, so the tour can press any button.
HOLD_WRITES = """() => {
    const { fetch } = window;
    window.heldWrites = 0;
    window.fetch = (address, options) => {
        const isRead = !options?.method || options.method === "GET" || /dry-run=1|access\\/ticket/.test(address);
        return isRead ? fetch(address, options) : new Promise(() => window.heldWrites++);
    };
}"""
# Rows repeat their buttons, so each label counts once in a card.
FIND_BUTTONS = """area => {
    const seen = new Set();
    window.tourButtons = [...document.querySelectorAll(`${area} button.button:not([aria-disabled=true])`)].filter(one => {
        const key = `${one.closest(".card")?.ariaLabel} ${one.ariaLabel ?? one.textContent}`;
        return one.checkVisibility() && !seen.has(key) && seen.add(key);
    });
    return tourButtons.map(one => one.ariaHasPopup === "menu");
}"""
FOCUS = """() => {
    const { tagName, type, innerText, ariaDisabled } = document.activeElement;
    const isInside = Boolean(document.activeElement.closest("dialog"));
    return { isInside, isField: /INPUT|SELECT|TEXTAREA/.test(tagName), type, label: innerText.trim(), ariaDisabled };
}"""
# These act without a dialog and without a write: they download, navigate or open a window.
LEAVES_PAGE = re.compile(r"Download$|Console$|Open |Show journal|Copy|Reload$|Full screen")


class Tour:
    """Collects the problems of what it visits, and saves screenshots in build/tour/STATE/WIDTH/."""

    def __init__(self, ui, state):
        self.ui = ui
        self.page = ui.page
        self.state = state
        self.problems = []
        self.dialogs = set()
        self.page.set_viewport_size(LAPTOP)

    def links(self, scope):
        """Return the pages that the registry has for an object."""
        self.ui.go(scope)
        return self.page.locator(".page-menu a").evaluate_all("links => links.map(link => link.hash.slice(2))")

    def capture(self, name, within="html"):
        found = self.page.get_by_role("alert").all_inner_texts() if self.state == "healthy" and within == "html" else []
        for viewport, theme in VIEWS:
            self.page.set_viewport_size(viewport)
            self.page.emulate_media(color_scheme=theme)
            file = re.sub(r"\W+", "-", name)[:100]
            self.page.screenshot(path=OUTPUT / self.state / str(viewport["width"]) / f"{file}.png", caret="initial")
            faults = self.ui.overflows() + self.ui.accessibility_problems(within, any_impact=True)
            found += [f"at {viewport['width']} px: {fault}" for fault in faults]
        self.problems += [f"{name}: {problem}" for problem in found]

    def visit(self, link):
        self.ui.go(link)
        if self.state == "healthy" and self.page.locator("iframe").count():
            self.page.frame_locator("iframe").get_by_text("Connected", exact=True).wait_for()
        self.capture(link)
        self.open_dialogs(link, ".page")

    def open_dialogs(self, link, area):
        """Press each button in a part of the page, and each entry of its menus."""
        self.page.evaluate(f"'heldWrites' in window || ({HOLD_WRITES})()")
        for index, is_menu in enumerate(self.page.evaluate(FIND_BUTTONS, area)):
            button = self.page.evaluate_handle("index => tourButtons[index]", index)
            if not is_menu:
                self._press(link, button)
            for position in range(self._open_menu(button) if is_menu else 0):
                if position < self._open_menu(button):
                    self._press(link, self._entries().nth(position).element_handle())
            self.page.evaluate("document.querySelector('.menu:popover-open')?.hidePopover()")

    def _entries(self):
        return self.page.locator(".menu:popover-open [role=menuitem]:not([aria-disabled=true])")

    def _open_menu(self, button):
        """Open a menu, unless an earlier action has removed it, and return the number of its entries."""
        if not button.evaluate("one => one.isConnected"):
            return 0
        button.evaluate("one => one.popoverTargetElement.matches(':popover-open') || one.click()")
        self.page.locator(".menu:popover-open button").first.wait_for()
        return self._entries().count()

    def _press(self, link, button):
        if LEAVES_PAGE.match(button.evaluate("one => one.ariaLabel ?? one.textContent.trim()")):
            return
        button.evaluate("one => one.click()")
        self.ui.wait_until_idle()
        while (failure := self.page.locator(".toast.error").first).count():
            if self.state == "healthy" or "internal error" in failure.inner_text():
                self.problems.append(f"{link}: {failure.inner_text()}")
            failure.get_by_role("button", name="Dismiss").dispatch_event("click")
        if self.ui.dialog.count():
            self._check_dialog(f"{link} {self.ui.dialog.get_attribute('aria-label')}")
        while self.ui.dialog.count():
            self.page.keyboard.press("Escape")
            if (discard := self.page.get_by_role("alertdialog").get_by_role("button", name="Discard")).count():
                discard.click()
        if not self.page.url.partition("#/")[2].startswith(link):
            self.ui.go(link)

    def _check_dialog(self, name):
        self.dialogs.add(name)
        focus = self.page.evaluate(FOCUS)
        self.capture(name, "dialog")
        if not focus["isInside"] or not (focus["isField"] or focus["label"]):
            self.problems.append(f"{name}: neither a field nor a labelled button has the focus")
        elif not focus["isField"] and focus["ariaDisabled"] != "true":
            self._check_enter(name, focus)

    def _check_enter(self, name, focus):
        """Enter on Cancel or Close only closes the dialog. On the button that submits, it sends the request."""
        writes = self.page.evaluate("heldWrites")
        self.page.keyboard.press("Enter")
        self.ui.wait_until_idle()
        has_written = self.page.evaluate("heldWrites") > writes
        if focus["type"] == "submit":
            is_right = has_written or self.ui.dialog.locator("[aria-invalid=true]").count()
        else:
            is_right = focus["label"] in ("Cancel", "Close") and not has_written and not self.ui.dialog.count()
        if not is_right:
            self.problems.append(f"{name}: Enter does not do what '{focus['label']}' says")

    def check(self):
        # The server's refusals are shown on the page. Errors of scripts remain, and fail the test.
        self.ui.allow_errors(
            "Failed to load resource|WebSocket connection" if self.state == "broken" else "status of [45]"
        )
        assert not self.problems, "\n".join(self.problems)
