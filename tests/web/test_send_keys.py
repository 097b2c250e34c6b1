"""Typing into a VM's display. The expected scan codes come from QEMU's own keymaps."""

import re
import string
import struct
from pathlib import Path

import pytest
from playwright.sync_api import expect
from web_guests import create_vm

pytestmark = pytest.mark.soak

MODIFIERS = {0x2A: "shift", 0xB8: "altgr"}
NAMES = {"ö": "odiaeresis", "ß": "ssharp", "@": "at", "|": "bar", "/": "slash", "€": "EuroSign", "A": "A"}


class Display:
    """A VM's console page. `events` has the keys that the browser has sent, as (is down, scan code)."""

    def __init__(self, ui, vmid):
        self.ui, self.events = ui, []
        ui.page.on("websocket", lambda socket: socket.on("framesent", self.record))
        ui.go(f"guest/{vmid}/console")
        self.console = ui.page.frame_locator("iframe")
        self.console.get_by_text("Connected", exact=True).wait_for()
        expect(self.console.locator("canvas")).not_to_have_attribute("width", "0")
        ui.click("Send keys", self.console)

    def record(self, frame):
        if frame[:2] == b"\xff\x00":
            self.events.append(struct.unpack(">2xH4xI", frame))

    def chords(self):
        """Return and forget the keys that were pressed, each with its modifiers."""
        expect(self.console.get_by_role("button", name="Send", exact=True)).to_be_visible()
        self.ui.page.wait_for_timeout(200)
        held, chords = [], []
        for is_down, code in self.events:
            if code in MODIFIERS:
                (held.append if is_down else held.remove)(MODIFIERS[code])
            elif is_down:
                chords.append(" ".join([f"0x{code:02x}", *sorted(held, reverse=True)]))
        self.events.clear()
        return chords

    def type(self, text):
        self.console.get_by_label("Text to send").fill(text)
        self.ui.click("Send", self.console)
        return self.chords()


def keymap(layout):
    return set(Path("/usr/share/qemu/keymaps", layout).read_text().splitlines())


def test_text_is_typed_in_the_layout_of_the_guest(ui, client):
    create_vm(client, 470, keyboard="de", start=True)
    display = Display(ui, 470)
    layouts = display.console.get_by_label("Guest's layout")
    expect(layouts).to_have_value("de")
    chords = display.type("".join(NAMES))
    assert {f"{name} {chord}" for name, chord in zip(NAMES.values(), chords, strict=True)} <= keymap("de")
    assert display.type("zê^") == ["0x15", "0x29", "0x12", "0x29", "0x39"], "dead keys, and no Enter"

    for layout in layouts.locator("option").evaluate_all("options => options.map(option => option.value)"):
        layouts.select_option(layout)
        display.console.get_by_label("Text to send").fill(string.printable[:95])
        expect(display.console.get_by_role("alert")).to_have_count(0)
        chords = display.type("aqzy1@/|")
        names = [*"aqzy1", "at", "slash", "bar"]
        # Swedish and Finnish have the same keys.
        known = keymap({"sv": "fi"}.get(layout, layout))
        assert {f"{name} {chord}" for name, chord in zip(names, chords, strict=True)} <= known, layout

    layouts.select_option("en-us")
    display.console.get_by_label("Text to send").fill("Größe")
    expect(display.console.get_by_role("alert")).to_contain_text(re.compile("cannot type ö ß"))
    display.console.get_by_label("Text to send").press("Enter")
    assert display.chords() == []
    display.console.get_by_label("Then press Enter").check()
    assert display.type("a") == ["0x1e", "0x1c"]
    display.console.get_by_label("Send Ctrl+Alt and a function key").select_option("2")
    ui.click("Windows", display.console)
    assert display.chords() == ["0x1d", "0x38", "0x3c", "0xdb"]
    client.tasks.wait(client.guests.stop(470))
    client.tasks.wait(client.guests.delete(470))
