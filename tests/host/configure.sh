#!/bin/sh
# configure.sh NUMBER PUBLIC_KEY NETWORK ACCEL: makes an image the test host nNUMBER. Runs inside the image.
# NETWORK is `bridge` for vmbr0 with a fixed address, or `dhcp` for the files that Debian's installer writes.
# ACCEL is `kvm`, or `tcg` for a host without it.
set -eu
echo "n$1" >/etc/hostname
systemd-id128 new >/etc/machine-id
rm -f /var/lib/dbus/machine-id
mkdir -p /root/.ssh /etc/network /etc/systemd/system.conf.d
echo "$2" >/root/.ssh/authorized_keys
echo root:host-test | chpasswd --crypt-method SHA256
sed -i '/pam_motd\|pam_systemd/d' /etc/pam.d/sshd /etc/pam.d/common-session

# eth0 carries ssh and REST and is outside /etc/network/interfaces, so a test cannot lock itself out.
printf '[Match]\nName=eth0\n[Network]\nAddress=10.0.2.15/24\nLinkLocalAddressing=no\n' >/etc/systemd/network/eth0.network
systemctl -q enable systemd-networkd
rm -f /etc/systemd/system/network-online.target.wants/systemd-networkd-wait-online.service

if [ "$3" = dhcp ]; then
    # packaging/image covers this file with the build machine's.
    umount /etc/hosts
    echo "127.0.1.1 n$1" >>/etc/hosts
    cat >/etc/network/interfaces <<INTERFACES
source /etc/network/interfaces.d/*

auto lo
iface lo inet loopback

allow-hotplug eth1
iface eth1 inet dhcp
iface eth1 inet6 auto
INTERFACES
else
    echo Gateway=10.0.2.2 >>/etc/systemd/network/eth0.network
    cat >/etc/network/interfaces <<INTERFACES
auto lo
iface lo inet loopback

iface eth1 inet manual

auto vmbr0
iface vmbr0 inet static
	address 10.78.0.$1/24
	bridge-ports eth1
	bridge-stp off
	bridge-fd 0
INTERFACES
    [ ! -e /sbin/ifup ] || systemctl -q enable networking
fi

# A fallback to emulation would end every start with a warning.
if [ "$4" = tcg ]; then
    mkdir -p /etc/systemd/system/kvorum-agent.service.d
    printf '[Service]\nEnvironment=KVORUM_ACCEL=tcg\n' >/etc/systemd/system/kvorum-agent.service.d/accel.conf
fi

# systemd restarts a crashed daemon, so a test would not notice. `managed` in group.py reads these lines on the console.
install /dev/stdin /usr/local/sbin/report-crash <<'SCRIPT'
#!/bin/sh
echo "<2>crashed with signal $1: $(tr '\0\n' '  ' <"/proc/$2/cmdline" | cut -c -200)" >/dev/kmsg
SCRIPT
printf 'kernel.core_pattern=|/usr/local/sbin/report-crash %%s %%P\nkernel.printk_devkmsg=on\n' |
    install -D -m 644 /dev/stdin /etc/sysctl.d/90-report-crash.conf

# Tests start the servers that they need.
for unit in nfs-server nfs-blkmap rpcbind smbd nmbd samba-ad-dc tgt smartmontools rbdmap e2scrub_reap multipathd; do
    rm -f /etc/systemd/system/*.wants/$unit.service
done
rm -f /etc/systemd/system/timers.target.wants/* /etc/systemd/system/*.wants/multipathd.socket
printf '[Manager]\nDefaultTimeoutStartSec=10min\nDefaultDeviceTimeoutSec=10min\n' >/etc/systemd/system.conf.d/emulation.conf
