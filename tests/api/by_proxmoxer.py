"""Run routine tasks with stock proxmoxer: log in, create and migrate a guest, set ACLs, set up HA, clean up."""

from collections.abc import Callable
from typing import Any

from proxmoxer import ProxmoxAPI, ResourceException
from proxmoxer.tools import Tasks

from api.api_lab import Served
from api.checks import NOT_BUILT, Check, Outcome, run
from cluster.guest_lab import SHARED_TEMPLATE, micro

CLIENT = "proxmoxer"
MAX_WAIT_S = 120


class Day:
    """Ordered steps, as independent of each other as possible."""

    def __init__(self, served: Served) -> None:
        user, name, secret = served.token
        self._served = served
        self.api = ProxmoxAPI(
            served.host, port=served.port, verify_ssl=False, timeout=60, user=user, token_name=name, token_value=secret
        )
        self.vm = self.api.nodes("n1").qemu(200)
        self.box = self.api.nodes("n2").lxc(201)

    def steps(self) -> list[Callable[[], object]]:
        return [
            value
            for name, value in vars(type(self)).items()
            if name.startswith("it_")
            for value in [getattr(self, name)]
        ]

    def done(self, upid: str) -> dict[str, Any]:
        status = Tasks.blocking_status(self.api, upid, timeout=MAX_WAIT_S, polling_interval=0.3)
        assert status is not None and status["exitstatus"] == "OK", status
        return dict(status)

    def it_logs_in_with_a_password_and_renews_its_ticket(self) -> None:
        served = self._served
        api = ProxmoxAPI(
            served.host, port=served.port, verify_ssl=False, timeout=60,
            user=served.entrance.user, password=served.entrance.password,
        )  # fmt: skip
        ticket, _csrf = api.get_tokens()
        again = ProxmoxAPI(
            served.host, port=served.port, verify_ssl=False, timeout=60, user=served.entrance.user, password=ticket
        )
        assert again.access.permissions.get()["/"]["Sys.Modify"] == 1
        again.access.users.post(userid="first@pve", comment="made with a ticket")
        again.access.users("first@pve").delete()

    def it_lists_nodes_guests_storages_and_tasks(self) -> None:
        assert self.api.version.get()["release"].startswith("9.")
        assert [row["name"] for row in self.api.cluster.status.get()[1:]] == ["n1", "n2"]
        assert {row["node"] for row in self.api.nodes.get()} == {"n1", "n2"}
        for kind in ("vm", "storage", "node"):
            assert isinstance(self.api.cluster.resources.get(type=kind), list)
        assert "local" in [row["storage"] for row in self.api.nodes("n1").storage.get()]
        assert isinstance(self.api.cluster.tasks.get(), list)
        assert self.api.cluster.nextid.get().isdigit()

    def it_makes_and_starts_a_vm(self) -> None:
        self.done(self.api.nodes("n1").qemu.post(vmid=200, **{**micro("local"), "name": "day"}))
        upid = self.vm.status.start.post()
        assert Tasks.decode_upid(upid)["type"] == "qmstart"
        self.done(upid)
        assert self.vm.status.current.get()["qmpstatus"] == "running"
        assert "TASK OK" in Tasks.decode_log(self.api.nodes("n1").tasks(upid).log.get())

    def it_changes_a_config_that_nobody_changed_meanwhile(self) -> None:
        digest = self.vm.config.get()["digest"]
        assert self.vm.config.put(description="a day\nof two lines", tags="blue;green", digest=digest) is None
        assert self.vm.config.get()["description"].startswith("a day\nof two lines")
        refused(lambda: self.vm.config.put(tags="red", digest=digest), 500, "checksum mismatch")
        assert {row["key"] for row in self.vm.pending.get()} >= {"tags", "memory"}

    def it_moves_a_running_vm_to_another_node_and_back(self) -> None:
        assert self.vm.migrate.get()["allowed_nodes"] == ["n2"]
        self.done(self.vm.migrate.post(**{"target": "n2", "online": 1, "with-local-disks": 1}))
        there = self.api.nodes("n2").qemu(200)
        assert there.status.current.get()["status"] == "running"
        self.done(there.migrate.post(**{"target": "n1", "online": 1, "with-local-disks": 1}))

    def it_makes_stops_and_removes_a_container(self) -> None:
        settings = {"hostname": "box", "memory": 64, "ostype": "busybox", "rootfs": "local:0.1"}
        self.done(self.api.nodes("n2").lxc.post(vmid=201, ostemplate=SHARED_TEMPLATE, **settings))
        self.done(self.box.status.start.post())
        assert self.box.status.current.get()["status"] == "running"
        self.done(self.box.status.shutdown.post(forceStop=1, timeout=5))
        self.done(self.box.delete())

    def it_gives_rights_to_users_groups_and_tokens(self) -> None:
        access = self.api.access
        access.groups.post(groupid="day", comment="those of the day")
        access.users.post(userid="dora@pve", password="correct horse", groups="day", email="d@example.org")
        access.roles.post(roleid="Looker", privs="VM.Audit,Sys.Audit")
        access.acl.put(path="/vms/200", roles="Looker", groups="day")
        token = access.users("dora@pve").token("ci").post(privsep=0)
        served = self._served
        dora = ProxmoxAPI(
            served.host, port=served.port, verify_ssl=False, timeout=60, user="dora@pve", token_name="ci",
            token_value=token["value"],
        )  # fmt: skip
        assert [row["vmid"] for row in dora.cluster.resources.get(type="vm")] == [200]
        refused(dora.nodes("n1").qemu(200).status.stop.post, 403, "/vms/200")
        access.acl.put(path="/vms/200", roles="Looker", groups="day", delete=1)
        access.users("dora@pve").delete()
        access.groups("day").delete()
        access.roles("Looker").delete()

    def it_puts_a_guest_into_a_pool_and_out_again(self) -> None:
        self.api.pools.post(poolid="day")
        self.api.pools.put(poolid="day", vms="200")
        assert [row["vmid"] for row in self.api.pools("day").get()["members"]] == [200]
        self.api.pools.put(poolid="day", vms="200", delete=1)
        self.api.pools.delete(poolid="day")

    def it_has_ha_keep_a_guest_by_a_rule(self) -> None:
        ha = self.api.cluster.ha
        ha.resources.post(sid="vm:200", state="ignored", comment="not yet")
        ha.rules.post(rule="day", type="node-affinity", resources="vm:200", nodes="n1:2,n2")
        assert ha.rules("day").get()["nodes"].startswith("n1:2")
        ha.resources("vm:200").put(comment="now", max_restart=2)
        assert ha.resources("vm:200").get()["max_restart"] == 2
        assert {row["type"] for row in ha.status.current.get()} >= {"quorum", "service"}
        ha.rules("day").delete()
        ha.resources("vm:200").delete()

    def it_stops_and_removes_the_vm(self) -> None:
        refused(self.vm.delete, 500, "running")
        self.done(self.vm.status.stop.post())
        self.done(self.vm.delete(purge=1))
        refused(self.vm.config.get, 500, "does not exist")

    def it_is_told_what_is_wrong_with_a_request(self) -> None:
        with_errors = refused(lambda: self.api.nodes("n1").qemu.post(vmid=99, nonsense=1), 400, "verification failed")
        assert set(with_errors.errors or ()) == {"vmid", "nonsense"}
        refused(self.api.nodes("n1").ceph.releases.get, 501, NOT_BUILT)


def refused(call: Callable[[], object], status: int, text: str) -> ResourceException:
    try:
        answer = call()
    except ResourceException as error:
        assert error.status_code == status and text in str(error), error
        return error
    raise AssertionError(f"it was let through: {answer!r:.200}")


def check(served: Served) -> list[Check]:
    day = Day(served)
    return [*run(CLIENT, day.steps()), *absences(day.api)]


def absences(api: ProxmoxAPI) -> list[Check]:
    """Report common guest operations that are not implemented."""
    guest = api.nodes("n1").qemu(100)
    calls: dict[str, Callable[[], object]] = {
        "back a guest up": lambda: api.nodes("n1").vzdump.post(vmid=100, storage="local"),
        "grow a disk": lambda: guest.resize.put(disk="scsi0", size="+1G"),
        "reboot a guest": guest.status.reboot.post,
        "read graphs": lambda: api.nodes("n1").rrddata.get(timeframe="hour"),
        "upload a file": lambda: api.nodes("n1").storage("local").upload.post(content="iso"),
        "configure a storage": lambda: api.storage.post(storage="more", type="dir", path="/srv/more"),
    }
    found = []
    for name, call in calls.items():
        try:
            call()
        except ResourceException as error:
            if error.status_code == 501 and NOT_BUILT in str(error):
                found.append(Check(CLIENT, name, Outcome.absent))
                continue
        # Any other response means the operation is implemented, and has its own tests.
    return found
