"""The network of a group of hosts: a switch, and a router from which tests reach hosts and guests as a LAN user would."""

import subprocess

from host.machine import NICS, SSH_OPTIONS, SWITCH, TIMEOUT_S, Daemon, Qemu

ROUTER = "10.78.0.254"


class Lan:
    """The hubs of a QEMU without a machine. Its network namespace holds the router and has no other link."""

    def __init__(self, directory):
        self.directory = directory
        self._switch = Qemu(directory / SWITCH)
        self._dhcp = Daemon(directory / "dhcp")

    def start(self):
        arguments = ["-machine", "none", "-netdev", "tap,id=router,ifname=lan,script=no,downscript=no"]
        arguments += ["-netdev", "hubport,id=hubrouter,hubid=0,netdev=router"]
        # A port that drops every frame. A hub stops reading from a port that has no other to send to.
        for hub, nic in enumerate(NICS):
            arguments += [*self._switch.socket_netdev(nic), "-netdev", f"hubport,id=hub{hub},hubid={hub},netdev={nic}"]
        self._switch.spawn(arguments, wrapper=["unshare", "--net"])
        self.run("ip", "address", "add", f"{ROUTER}/24", "dev", "lan")
        self.run("ip", "link", "set", "lan", "up")

    def serve_dhcp(self):
        """Hand out addresses without reservations, so that a client with a new identity gets another address."""
        directory = self._dhcp.directory
        directory.mkdir()
        self.run(
            *("dnsmasq", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--interface=lan", "--user=root"),
            *("--dhcp-range=10.78.0.100,10.78.0.199,12h", "--dhcp-authoritative", "--dhcp-sequential-ip", "--log-dhcp"),
            *(f"--pid-file={directory}/pid", f"--dhcp-leasefile={directory}/leases", f"--log-facility={directory}/log"),
        )

    def lease_of(self, mac):
        """Return the address that was last leased to a MAC address, or None."""
        leases = [line.split() for line in (self._dhcp.directory / "leases").read_text().splitlines()]
        return max(((int(row[0]), row[2]) for row in leases if row[1] == mac.lower()), default=(0, None))[1]

    def command(self, *arguments):
        """Return the command line that runs a program on the router."""
        return ["nsenter", f"--net=/proc/{self._switch.pid}/ns/net", *arguments]

    def run(self, *arguments):
        subprocess.run(self.command(*arguments), stdin=subprocess.DEVNULL, timeout=TIMEOUT_S, check=True)

    def ssh(self, login, script, stdin=""):
        """Run a script as USER@ADDRESS with the group's key, and return the CompletedProcess."""
        options = [f"-o{option}" for option in (*SSH_OPTIONS, f"IdentityFile={self.directory}/key")]
        command = self.command("ssh", "-F", "none", *options, login, f"set -e; {script}")
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
