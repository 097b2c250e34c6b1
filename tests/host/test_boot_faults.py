"""A host that boots without its address, or with a watchdog that cannot reset it."""

from host import guests
from host.machine import wait_for


def test_onboot_guests_start_when_the_address_arrives_late(host):
    address = host.run("ip -br -4 address show vmbr0").split()[2]
    missing = f"cluster address {address.partition('/')[0]} is not configured"
    with guests.container(host, 120, onboot=1):
        before = guests.boot_id(host, 120)
        host.run(
            f"cp /etc/network/interfaces /root/interfaces; sed -i '\\|address {address}|d' /etc/network/interfaces"
        )
        try:
            host.reboot()
            wait_for(lambda: missing in host.run("journalctl --boot --unit kvorum-guests"), "the boot to wait")
            assert missing in host.attempt("kvorum ct list 2>&1").stdout
            login = "curl -sk -d username=root@pam -d password=host-test https://127.0.0.1:8006/api2/json/access/ticket"
            wait_for(lambda: missing in host.attempt(login).stdout, "the login to name the address")
        finally:
            host.run("cp /root/interfaces /etc/network/interfaces; ifreload -a")
        assert guests.boot_id(host, 120) != before


def test_an_alarm_only_watchdog_is_skipped_and_a_device_can_be_chosen(host):
    def restart_and_expect(text):
        host.run("systemctl restart kvorum-watchdog kvorum-keeper")
        wait_for(lambda: text in host.run("cat /run/kvorum/keeper/state.json"), f"the keeper to report {text!r}")

    # QEMU emulates no alarm-only device, so softdog poses as Intel AMT's.
    identity = "/sys/class/watchdog/watchdog0/identity"
    wait_for(lambda: not guests.watchdog_is_armed(host), "the watchdog to be disarmed")
    try:
        host.run(f"echo iamt_wdt >/run/identity; mount --bind /run/identity {identity}")
        restart_and_expect("/dev/watchdog (iamt_wdt) only raises an alarm")
        host.run(f"umount {identity}; echo KVORUM_WATCHDOG_DEVICE=iTCO_wdt >/etc/default/kvorum")
        restart_and_expect("no device matches KVORUM_WATCHDOG_DEVICE=iTCO_wdt")
        host.run("echo KVORUM_WATCHDOG_DEVICE=softdog >/etc/default/kvorum")
        restart_and_expect("softdog /dev/watchdog")
    finally:
        host.attempt(f"umount {identity}")
        host.run("rm -f /etc/default/kvorum; systemctl restart kvorum-keeper")
