"""The forms of realm sync jobs, and a failed job on the overview."""

from contextlib import suppress

import pytest
from playwright.sync_api import expect
from proxmoxer import ResourceException

from cluster.directory import directory_on

pytestmark = pytest.mark.soak
REMOVAL = "Delete what is no longer in the directory"


@pytest.fixture
def job(api, lab):
    with directory_on(lab.node("n1")) as options:
        api.access.domains.post(realm="office", type="ldap", **options)
        yield (job := api.cluster.jobs("realm-sync")("nightly"))
    for item in (job, api.access.users("alice@office"), api.access.domains("office")):
        with suppress(ResourceException):
            item.delete()


def test_a_sync_job_is_added_edited_run_and_removed(ui, api, job):
    ui.go("datacenter/realms")
    ui.add("Add sync job", {"Name": "nightly", "Realm": "office", "Schedule": "2099-01-01 3:00", "Scope": "users"})
    assert job.get().items() >= {"realm": "office", "scope": "users", "remove-vanished": "none", "enabled": 1}.items()
    ui.edit("nightly")
    ui.edit("nightly", {REMOVAL: ["Users and groups", "Their permissions"], "Enable new users": "0", "Scope": ""})
    assert job.get().items() >= {"remove-vanished": "entry;acl", "enable-new": 0}.items() and "scope" not in job.get()

    api.access.domains("office").put(base_dn="dc=example,dc=com")
    ui.row_action("nightly", "Run now")
    expect(ui.row("nightly")).to_contain_text("Failed")
    ui.page.goto("/#/datacenter")
    ui.main.get_by_role("link", name="Open sync jobs").click()
    api.access.domains("office").put(base_dn="dc=example,dc=org")
    ui.row_action("nightly", "Run now")
    expect(ui.row("nightly")).to_contain_text("OK")
    assert api.access.users("alice@office").get()["enable"] == 0

    ui.edit("nightly", {REMOVAL: ["Nothing"], "Enabled": False})
    expect(ui.row("nightly").get_by_label("Enable nightly")).not_to_be_checked()
    assert job.get()["remove-vanished"] == "none"
    ui.edit("nightly", action="Remove")
    expect(ui.row("nightly")).to_have_count(0)
