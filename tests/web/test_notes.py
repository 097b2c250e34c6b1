"""Notes, and the HTML that they may contain."""

from playwright.sync_api import expect

NOTES = """<div align='center' style='color: red' class="menu" id="x">
  <a href='https://example.org/'><img src='/api2/json/version' alt='Logo' style='width: 81px'/></a>
  <h2 style='margin: 20px'>Größe &copy;</h2>
</div>

Log in with [SSH](ssh://root@web) to <hostname>. [run](javascript:alert(1)) <b onclick="alert(1)">bold</b>

<script>alert(1)</script><style>* { display: none }</style><form><input autofocus></form>

- [x] done

Enter the <code> if used<limit or free<10 &amp; more.
"""
ELEMENTS = "elements => elements.map(one => [one.localName, ...one.getAttributeNames().sort()].join(' '))"


def test_notes_render_a_safe_subset_of_html(ui, api):
    ui.go("datacenter/notes")
    ui.add("Edit notes", {"Notes": NOTES})
    notes = ui.main.locator(".markdown")
    expect(notes).to_contain_text("Logo Größe © Log in with SSH to <hostname>. run bold <script>alert(1)</script>")
    expect(notes).to_contain_text("☑ done Enter the if used<limit or free<10 & more.")
    expected = ["div align", "a href rel target", "h2", "p", "a href", "a", "b", "ul", "li", "p", "code", "code"]
    assert notes.locator("*").evaluate_all(ELEMENTS) == expected
    assert api.cluster.options.get()["description"].strip() == NOTES.strip()
    ui.add("Edit notes", {"Notes": ""})
    expect(ui.main).to_contain_text("No notes")
