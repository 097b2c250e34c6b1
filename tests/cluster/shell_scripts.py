"""Scripts for Proxmox VE's commands, in the forms that tutorials and tools use. Each stops at its first failure."""

# The node's /etc is an overlay, but its /usr is this machine's.
_PRELUDE = r"""
set -euo pipefail
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
is() { [ "$1" = "$2" ] || { echo "expected '$2', got '$1'" >&2; return 1; }; }
has() { grep -qE -- "$2" <<<"$1" || { echo "no '$2' in: $1" >&2; return 1; }; }
fails() { local code=0; "${@:2}" || code=$?; is $code "$1"; }
if [ ! -d /run/pve ]; then mkdir /run/pve; ln -s /etc /run/pve/etc; kvorum aliases --system --root /run/pve; fi
PATH=/run/pve/usr/sbin:/run/pve/usr/bin:$PATH
cd /run/pve
"""


def run_script(node, script):
    done = node.run(["bash", "-c", _PRELUDE + script], timeout_s=280, is_checked=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-3000:]
    return done.stdout


CLOUD_IMAGE = r"""
qemu-img convert -O qcow2 /srv/shared/images/micro.raw cloudimg.img
ssh_key='ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ2v0Wq0mJ0k8n0b0p0o0q0r0s0t0u0v0w0x0y0z0A0B me@host'
echo "$ssh_key" >id.pub
qm create 9000 --name cloud --memory 16 --balloon 0 --net0 virtio,bridge=vmbr0
has "$(qm importdisk 9000 cloudimg.img local)" "^unused0: successfully imported disk 'local:9000/vm-9000-disk-0.raw'$"
qm set 9000 --scsihw virtio-scsi-pci --scsi0 local:9000/vm-9000-disk-0.raw --ide2 local:cloudinit \
    --boot c --bootdisk scsi0 --serial0 socket --vga serial0
qm template 9000
qm clone 9000 123 --name web
qm set 123 --sshkey id.pub --ipconfig0 ip=10.0.10.123/24,gw=10.0.10.1
qm start 123
has "$(qm cloudinit dump 123 user)" "$ssh_key"
"""

API_USER = r"""
pveum role add TerraformProv -privs "Datastore.AllocateSpace Datastore.Audit Sys.Audit VM.Allocate VM.Audit VM.Clone"
pveum user add terraform-prov@pve --password a-long-password
pveum aclmod / -user terraform-prov@pve -role TerraformProv
pveum user token add terraform-prov@pve provider --privsep=0 | awk '$2 == "value" { print $4 }'
"""

# What community-scripts runs to create a privileged container, with its ways of reading the output.
CONTAINER = r"""
is "$(pveversion | awk -F/ '{ print $2 }' | cut -d. -f1)" 9
id=$(pvesh get /cluster/nextid --vmid 777)
[ ! -f "/etc/pve/lxc/$id.conf" ]
read -r storage _ state _ _ free _ <<<"$(pvesm status -content rootdir | awk '$1 == "local"')"
is "$state" active
[ "$free" -gt 1000 ]
is "$(grep -E "^[^:]+: $storage$" /etc/pve/storage.cfg | cut -d: -f1)" dir
template=$(pveam list local | awk '$1 ~ /busybox/ { print $1 }')
[ -f "$(pvesm path "$template")" ]
pct create "$id" "$template" -features nesting=1 -hostname app -tags 'community-script;os' \
    -net0 name=eth0,bridge=vmbr0,ip=dhcp,ip6=auto -onboot 1 -cores 1 -memory 64 -unprivileged 0 -timezone host \
    --password 'a*?password' -rootfs "$storage:0.05"
grep -q '^rootfs:' "/etc/pve/lxc/$id.conf"
cat >>"/etc/pve/lxc/$id.conf" <<EOF
# Serial devices
lxc.cgroup2.devices.allow: a
lxc.cap.drop:
lxc.cgroup2.devices.allow: c 188:* rwm
lxc.mount.entry: /dev/serial/by-id  dev/serial/by-id  none bind,optional,create=dir
lxc.mount.entry: /dev/ttyUSB0       dev/ttyUSB0       none bind,optional,create=file
lxc.cgroup2.devices.allow: c 10:200 rwm
lxc.mount.entry: /dev/net/tun dev/net/tun none bind,create=file
dev0: /dev/zero,gid=44
EOF
sed -i.bak -E 's|(dev0: /dev/zero),gid=[0-9]+|\1,gid=45|' "/etc/pve/lxc/$id.conf"
rm "/etc/pve/lxc/$id.conf.bak"
pct start "$id"
is "$(pct status "$id")" "status: running"
echo key >keys
pct push "$id" keys /keys
is "$(APP=demo lxc-attach -n "$id" -- sh -c 'echo $APP $(cat /keys)')" "demo key"
pct exec "$id" -- sh -c 'chown 33 /keys; chmod 600 /keys; ln -s keys /link; sleep 300 >/dev/null 2>&1 &'
echo new >keys
pct push "$id" keys /link
(umask 077; pct push "$id" keys /fresh)
is "$(APP=demo pct exec "$id" -- sh -c 'echo $APP $(cat /keys; stat -c %a:%u /keys /fresh)' <&-)" "demo new 600:33 600:0"
has "$(script -qec "pct exec $id tty" /dev/null)" ^/dev/
fails 2 pct exec 999 true
has "$(pct exec "$id" ls -l /dev/net/tun)" '^c.* 10, +200 '
pct set "$id" -description $'<div>\n  100% app\n</div>'
is "$(pct config "$id" | grep -c '^lxc\.')" 7
has "$(pct list | awk '{ print $1, $2, $NF }')" "^$id running app$"
"""

MOUNT = r"""
root=/var/lib/lxc/320/rootfs
pct create 320 local:vztmpl/busybox.tar.gz --unprivileged --rootfs local:$size --mp0 local:0.02,mp=/data --mp1 /srv,mp=/host
is "$(pct mount 320 | tail -n 1)" "mounted CT 320 in '$root'"
echo one >$root/data/file
has "$(pct list)" '^320 +stopped +mounted '
fails 255 pct unlock 320
fails 255 pct destroy 320
has "$(pct start 320 2>&1)" "run 'kvorum ct unmount 320'"
fails 1 setpriv --reuid 65534 --regid 65534 --clear-groups test -e $root/bin
(cd $root/data; fails 255 pct unmount 320)
"""

# After a restart of the agent.
UNMOUNT = r"""
root=/var/lib/lxc/320/rootfs
is "$(cat $root/data/file)" one
fails 255 pct start 320
# A container's symlink must not put a volume over a directory of the host.
mkdir -p /run/pve/victim
ln -s /run/pve/victim $root/link
ln -s / $root/top
pct unmount 320
pct set 320 --mp0 "$(pct config 320 | sed -n 's/^mp0: //p' | sed s,mp=/data,mp=/link,)"
pct mount 320
is "$(cat $root/run/pve/victim/file)$(ls /run/pve/victim)" one
pct unmount 320
# A failed mount leaves neither a lock nor a mount.
pct set 320 --mp0 "$(pct config 320 | sed -n 's/^mp0: //p' | sed s,mp=/link,mp=/top,)"
has "$(pct mount 320 2>&1)" 'mp0 leads to .*, where another volume is mounted'
is "$(grep -c /lxc/320/ /proc/mounts)$(losetup -a | grep vm-320-)" 0
pct set 320 --delete mp1 --mp0 "$(pct config 320 | sed -n 's/^mp0: //p' | sed s,mp=/top,mp=/data,)"
pct start 320
has "$(pct fstrim 320)" '^mp0: [1-9][0-9]* bytes trimmed'
is "$(pct exec 320 cat /data/file)" one
fails 255 pct mount 320
"""

GUEST_VERBS = r"""
mkdir -p /var/lib/vz/template/iso
qemu-img create -q -f qcow2 /var/lib/vz/template/iso/disk.img 8M
qm create 300 -agent 1 -tablet 0 -localtime 1 -bios ovmf -cores 1 -memory 128 -name vm -tags community-script -onboot 0
is "$(pvesm alloc local 300 vm-300-disk-0.qcow2 4M)" "successfully created 'local:300/vm-300-disk-0.qcow2'"
# The bpg Terraform provider's import.
image=$(pvesm path local:iso/disk.img)
disk=$(qm disk import 300 "$image" local -format qcow2 | grep unused0 | cut -d : -f 3 | cut -d \' -f 1)
is "$disk" 300/vm-300-disk-1.qcow2
qm set 300 -efidisk0 local:300/vm-300-disk-0.qcow2,efitype=4m -scsi0 "local:$disk,discard=on,size=2G" -boot order=scsi0
qm resize 300 scsi0 16M
qm importdisk 300 "$image" local >first & qm importdisk 300 "$image" local >second; wait $!
is "$(grep -h successfully first second | cut -d: -f1 | sort | xargs)" "unused0 unused1"
fails 255 qm importdisk 300 "$image" local --target-disk scsi0
pvesm alloc local 300 '' 1M
qemu-img resize -q "/var/lib/vz/images/$disk" 32M
qm rescan
config=$(qm config 300)
has "$config" '^scsi0: .*size=32M'
has "$config" '^unused2: local:300/'
is "$(pvesm list local --vmid 300 | awk '$5 == 300' | wc -l)" 5
qm unlink 300 --idlist unused0,unused1,unused2
is "$(vzdump 300 --quiet 1 --storage local)" ""
archive=$(pvesm list local --content backup | awk '$5 == 300 { print $1 }')
has "$(pvesm extractconfig "$archive")" '^name: vm$'
has "$(pvesm prune-backups local --keep-last 1 --dry-run)" 'qemu/300 +keep$'
(cd /var/lib/vz/dump; qmrestore "${archive#*/}" 301 --unique)
fails 255 vzdump 999 --storage local
mkdir dumps
vzdump 300 --dumpdir "$PWD/dumps"
vzdump 300 --dumpdir "$PWD/dumps" --compress zstd --prune-backups keep-last=1
is "$(ls dumps | sed 's/-20[0-9_-]*//' | xargs)" "vzdump-qemu-300.log vzdump-qemu-300.vma.zst"
fails 255 vzdump 300 --dumpdir /nonexistent
fails 255 vzdump 300 --dumpdir /etc/kvorum
vzdump 300 --stdout >vzdump-qemu-300.vma
qmrestore "$PWD/vzdump-qemu-300.vma" 303
qm destroy 303
pvesm free "$archive"
qm migrate 301 n2
fails 2 qm destroy 301
kvorum cluster set qm-scope=cluster
is "$(qm status 301)" "status: stopped"
has "$(pvesh get /cluster/resources --type vm --output-format json)" '"vmid":301'
has "$(pvesh create /nodes/localhost/qemu/300/snapshot --snapname one --output-format json)" '^"UPID:n1:.*"$'
qm destroy 301 --purge
kvorum cluster set qm-scope=node
qm destroy 300
fails 2 qm status 300
pct create 302 /var/lib/vz/template/cache/busybox.tar.gz --rootfs 0.05 --unprivileged
has "$(pct config 302)" '^rootfs: local:302/'
pct destroy 302
"""

CLUSTER_VERBS = r"""
is "$(pvecm status | awk -F': *' '/^Quorate/ { print $2 }')" Yes
is "$(pvecm nodes | awk 'NR > 4 { print $3 }' | xargs)" "n1 n2"
pvesm add dir extra --path /var/lib/vz/extra --content images --content iso
is "$(pvesm status -storage extra | awk 'NR > 1 { print $2, $3 }')" "dir active"
is "$(pvesm path extra:iso/new.iso)" /var/lib/vz/extra/template/iso/new.iso
pvesm remove extra
fails 255 pvesm status -storage extra
pveum groupadd ops -comment 'On call'
pveum useradd bob@pve -group ops
printf 'a-long-password\na-long-password\n' | pveum passwd bob@pve
has "$(pveum ticket bob@pve <<<a-long-password)" '^PVE:bob@pve:'
pveum acl modify /vms -group ops -role PVEVMUser
has "$(pveum user permissions bob@pve --path /vms)" 'VM.Audit \(\*\)'
is "$(pveum acl list --noborder --noheader | awk '$4 == "ops" { print $1, $2, $3 }')" "/vms PVEVMUser group"
pveum acl delete /vms -group ops -role PVEVMUser
pveum user tfa list
pveum pool add dev
has "$(pvesh ls /pools)" ' dev$'
qm create 310
ha-manager add vm:310 --state ignored --max_restart 2
has "$(ha-manager config)" $'^\tmax_restart 2$'
has "$(ha-manager status)" '^quorum OK$'
ha-manager remove vm:310
qm destroy 310
ha-manager groupadd prefer -nodes n1:2,n2 -nofailback
has "$(ha-manager groupconfig)" '^group: prefer$'
ha-manager groupremove prefer
"""

# For a lab with the ZFS storage `tank`.
NODE_VERBS = r"""
qm create 390 --memory 16 --scsi0 tank:1
pvesr create-local-job 390-0 n2 --schedule yearly --rate 10
is "$(pvesr list | awk '$1 == "390-0" { print $2, $3, $4, $5 }')" "local/n2 yearly 10 yes"
for _ in $(seq 60); do pvesr status | grep -qE '^390-0 +Yes +local/n2 +20[0-9_:-]+ .* 0 OK$' && break; sleep 1; done
pvesr schedule-now 390-0
has "$(pvesr status --guest 390)" '^390-0 +Yes +local/n2 +20[0-9_:-]+ .* 0 OK$'
pvesr disable 390-0
has "$(pvesr read 390-0)" '"disable" : 1'
pvesr enable 390-0
pvesr update 390-0 --rate 5
is "$(pvesr list | awk '$1 == "390-0" { print $4, $5 }')" "5 yes"
pvesr delete 390-0 --force
fails 255 pvesr read 390-0

pvenode config set --description 'rack 4' --startall-onboot-delay 3
is "$(pvenode config get)" $'#rack 4\nstartall-onboot-delay: 3'
pvenode config set --delete description,startall-onboot-delay
pvenode startall --vms 390
upid=$(pvenode task list --vmid 390 --typefilter qmcreate --output-format json | grep -o 'UPID:[^"]*')
has "$(pvenode task status "$upid")" 'exitstatus.*OK'
is "$(pvenode task log "$upid" | tail -1)" "TASK OK"
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=own.test -addext subjectAltName=DNS:own.test \
    -keyout own.key -out own.pem 2>/dev/null
pvenode cert set own.pem own.key --force
has "$(pvenode cert info --output-format json)" own.test
pvenode cert delete
is "$(pvenode acme account list)" ""

is "$(pve-firewall status)" "Status: disabled/running"
pve-firewall restart
fails 255 pve-firewall stop
qm destroy 390
"""
