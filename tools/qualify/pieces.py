"""The table of pieces. Minutes are estimates for two cores, including set-up; a passed run replaces them."""

from tools.qualify.plan import Part, Piece, partition

# A piece covers everything but what it certainly does not read, so a new file or directory is always covered.
EVERYTHING = (".",)
CODE_AND_MANUAL = (*EVERYTHING, ":!CHANGELOG.md", ":!CONTRIBUTING.md", ":!SECURITY.md", ":!.github")
CODE = (*CODE_AND_MANUAL, ":!README.md", ":!docs")

DEBIAN_12 = ("tools/minimal-debian", "bookworm")
DEBIAN_13 = ("tools/minimal-debian", "trixie")


def _files(directory: str, names: str) -> list[str]:
    return [f"{directory}test_{name}.py" for name in names.split()]


def _tests(file: str, *names: str) -> list[str]:
    return [f"{file}::test_{name}" for name in names]


def _lab(name: str, minutes: int, files: str) -> Part:
    return Part(name, minutes, CODE_AND_MANUAL, _files("cluster/", files))


def _host(name: str, minutes: int, files: str) -> Part:
    return Part(name, minutes, CODE, _files("", files))


_GUEST_MODEL = "cluster/test_guest_model.py"
_BACKUP_MODEL = "cluster/test_backup_model.py"
_LIFE = "cluster/life/test_life.py"
_UPDATE = "test_cluster_update.py"

SOAK = (
    Part("soak-rest", 25, CODE_AND_MANUAL, [""]),
    Part("soak-sim-rest", 30, CODE, ["sim/"]),
    Part("soak-sim-ha-mutants", 30, CODE, _files("sim/ha/", "ha_mutants ha_models")),
    Part("soak-sim-raft", 20, CODE, ["sim/raft/"]),
    Part("soak-manual", 30, CODE_AND_MANUAL, ["cluster/manual/"]),
    Part("soak-lab-rest", 30, CODE_AND_MANUAL, ["cluster/"]),
    _lab("soak-backup", 30, "backup backup_cases backup_restic incremental_backup"),
    _lab("soak-restore", 35, "live_restore vm_files"),
    _lab("soak-debian-guests", 35, "debian_vm container_provisioning"),
    _lab("soak-guests", 30, "guest_life guest_survival vm_hardware selftest"),
    _lab("soak-storage", 30, "storage_guests snapshots_and_clones volume_chains trash"),
    _lab("soak-ceph", 30, "ceph"),
    _lab("soak-migration", 30, "migration_faults migration_soak migration_storages"),
    _lab("soak-drain-replication", 30, "drain replication"),
    Part("soak-guest-model-0", 30, CODE, _tests(_GUEST_MODEL, "a_long_run[0]")),
    Part("soak-guest-model-rest", 30, CODE, [_GUEST_MODEL]),
    # Debian 13 skips these.
    Part("soak-qemu-10-0", 40, CODE, _tests(_GUEST_MODEL, "with_qemu_10[0]"), DEBIAN_12),
    Part("soak-qemu-10-rest", 40, CODE, _tests(_GUEST_MODEL, "with_qemu_10"), DEBIAN_12),
    Part("soak-backup-model-0", 20, CODE, _tests(_BACKUP_MODEL, "every_backup_restores_byte_for_byte[0]")),
    Part("soak-backup-model-rest", 20, CODE, [_BACKUP_MODEL]),
    Part("soak-life-0", 25, CODE, _tests(_LIFE, "a_long_life[0]", "a_long_life[1]")),
    Part("soak-life-rest", 25, CODE, [_LIFE]),
    Part("soak-web-rest", 30, CODE_AND_MANUAL, ["web/"]),
    Part("soak-web-forms", 25, CODE_AND_MANUAL, _files("web/", "admin_forms guest_forms operation_forms other_forms")),
    Part("soak-web-tour-backups", 30, CODE_AND_MANUAL, _files("web/", "tour backups")),
)

UPGRADE = (
    Part("upgrade-rest", 30, CODE, [""]),
    Part("upgrade-rolling", 25, CODE, _tests("test_rolling.py", "guests_and_data_survive_a_rolling_upgrade")),
    Part("upgrade-rolling-rest", 25, CODE, ["test_rolling.py"]),
)

HOST = (
    Part("host-rest", 35, CODE_AND_MANUAL, [""]),
    Part("host-readme", 35, CODE_AND_MANUAL, ["test_readme.py"]),
    Part("host-installer", 40, CODE_AND_MANUAL, ["test_installer.py"]),
    Part("host-mirror-uefi", 48, CODE, _tests("test_mirror.py", "a_host_survives_a_dead_disk_and_a_new_card[uefi]")),
    _host("host-mirror-rest", 48, "mirror"),
    _host("host-disks", 20, "disks"),
    _host("host-boot", 35, "boot_faults reboot upgrade"),
    _host("host-backup", 30, "backup selftest"),
    _host("host-hardware", 30, "vm_hardware containers"),
    _host("host-cluster", 35, "cluster"),
    _host("host-layouts", 35, "layouts"),
    _host("host-network", 35, "network"),
    _host("host-storage-rest", 35, "storage"),
    Part("host-storage-guests", 35, CODE, _tests("test_storage.py", "vm", "container")),
    _host("host-update-rest", 40, "cluster_update"),
    Part("host-update-resume", 40, CODE, _tests(_UPDATE, "failed_update_finishes_after_the_repair")),
    _host("host-update-release", 35, "release_update"),
    _host("host-ceph-one-rest", 40, "ceph"),
    Part("host-ceph-one-db", 40, CODE, _tests("test_ceph.py", "db_device_removal_and_file_system")),
    _host("host-ceph-rest", 25, "ceph_cluster"),
    Part("host-ceph-disk", 25, CODE, _tests("test_ceph_cluster.py", "failed_disk")),
    Part("host-ceph-reboot", 55, CODE, _tests("test_ceph_cluster.py", "rolling_reboot")),
    _host("host-zfs-rest", 40, "zfs"),
    Part(
        "host-zfs-replication",
        40,
        CODE,
        _tests(
            "test_zfs.py",
            "a_replicated_vm_migrates_live",
            "ha_recovers_a_vm_from_its_replica_and_the_failed_node_keeps_its_data",
            "a_replicated_container_rolls_back_and_migrates",
        ),
    ),
    _host("host-guest-model-rest", 40, "guest_model"),
    Part("host-guest-model-zfs", 40, CODE, _tests("test_guest_model.py", "random_operations[1-30-zfs]")),
)

KVM = (
    Part("kvm-rest", 38, CODE, [""]),
    _host("kvm-pause", 20, "pause"),
    _host("kvm-selftest", 25, "selftest"),
)

PIECES = (
    Piece("test-debian-13", (*DEBIAN_13, "make", "test"), 40, EVERYTHING, is_pytest=True),
    Piece("test-debian-12", (*DEBIAN_12, "make", "test"), 40, EVERYTHING, is_pytest=True),
    *partition("test-kvm", "tests/kvm/", KVM),
    # These include the upgrade tests of `make soak`.
    *partition("test-upgrade", "tests/upgrade/", UPGRADE, options=["--leaves-nothing"]),
    Piece("api", ("make", "test-api"), 20, CODE_AND_MANUAL),
    Piece("fault", ("make", "fault"), 12, CODE),
    # Together the ten rounds of `make fault-ha`. Each has a random seed.
    *(
        Piece(f"fault-ha-{number}", ("make", "fault-ha", "ROUNDS=2", "CONDITIONS=none"), 20, CODE)
        for number in range(5)
    ),
    Piece("fault-ha-slow-disks", ("make", "fault-ha", "ROUNDS=0", "CONDITIONS=slow"), 24, CODE),
    Piece("fault-ha-conditions", ("make", "fault-ha", "ROUNDS=0", "CONDITIONS=hung/full/wrong/old/node"), 26, CODE),
    Piece("sim-ha", ("make", "soak-sim-ha"), 26, CODE),
    *partition("soak", "tests/", SOAK, options=["--deselect=tests/upgrade/"]),
    # Captured output would be lost if the piece exceeds its time.
    *partition("test-host", "tests/host/", HOST, options=["--capture=tee-sys"]),
)
