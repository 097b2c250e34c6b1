# shellcheck shell=sh
# Shared by Kvorum's steps in Debian's installer.
# shellcheck source=/dev/null
. /usr/share/debconf/confmodule

# Runs kvorum_installer inside the prepared system, which has Python and the disk tools. It gets a copy of the
# keyboard settings that Debian's step wrote.
run_step() {
    mkdir -p /run/installer
    [ ! -e /etc/default/keyboard ] || cp /etc/default/keyboard /run/installer/
    chroot /system /usr/bin/env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 PYTHONPATH=/media/install \
        /usr/lib/kvorum/bin/python -B -m kvorum_installer "$1"
}

# grub.cfg sets this kernel option.
is_rescue() {
    grep -q kvorum.rescue=1 /proc/cmdline
}
