# shellcheck shell=sh
# Shared by Kvorum's steps in Debian's installer.
# shellcheck source=/dev/null
. /usr/share/debconf/confmodule

# Runs kvorum_installer inside the prepared system, which has Python and the disk tools. It gets copies of the files
# that Debian's steps wrote.
run_step() {
    mkdir -p /run/installer
    for file in /etc/network/interfaces /etc/resolv.conf /etc/default/keyboard; do
        [ ! -e $file ] || cp $file /run/installer/
    done
    chroot /system /usr/bin/env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 PYTHONPATH=/media/install \
        /usr/lib/kvorum/bin/python -B -m kvorum_installer "$1"
}
