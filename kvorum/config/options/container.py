"""Container options. Names and formats follow Proxmox VE. Raw `lxc.*` keys can be set only in the file."""

from functools import partial

from . import formats
from .common import COMMON, DNS_HINT, DNS_NAME, MAC, MAC_HINT, MAX_MEMORY_MIB, MIB_HINT, NIC, VOLUME
from .model import CPU, DISK, GENERAL, HARDWARE, IGNORED, MEMORY, NETWORK, REFUSED, Option  # noqa: F401 - HARDWARE is a released name

# fmt: off
_MOUNT = (
    Option("volume", "string", "A volume, STORAGE:GIB for a new one, or a host path.", refers_to="volume"),
    *VOLUME,
    Option("mountoptions", "string", "Mount options, separated by semicolons.",
           pattern=formats.list_of("|".join(formats.MOUNT_OPTIONS)), hint=", ".join(formats.MOUNT_OPTIONS)),
    Option("acl", "boolean", "Enable POSIX ACLs.", default="1", support=IGNORED),
    Option("quota", "boolean", "Enable user quotas.", default="0", support=IGNORED),
    Option("keepattrs", "boolean", "Give the volume the owner and mode of the directory that it covers.", default="0",
           support=IGNORED),
    Option("idmap", "string", "User and group mapping of this mount.", support=REFUSED, reason="use lxc.idmap"),
)
CONTAINER_OPTIONS = (
    *COMMON,
    Option("hostname", "string", "Host name.", pattern=DNS_NAME, hint=DNS_HINT, privilege=NETWORK),
    Option("nameserver", "string", "DNS servers.", privilege=NETWORK),
    Option("searchdomain", "string", "DNS search domains.", privilege=NETWORK),
    Option("ostype", "string", "Distribution; detected at creation. With unmanaged, a start changes no files.",
           privilege=GENERAL),
    Option("arch", "string", "CPU architecture.", default="amd64", privilege=GENERAL,
           choices=("amd64", "i386", "arm64", "armhf", "riscv64")),
    Option("unprivileged", "boolean", "Map root to an unprivileged host user.", default="0", privilege=GENERAL),
    Option("cores", "integer", "Number of host CPUs to run on.", minimum=0, maximum=8192, privilege=CPU, change="live"),
    Option("cpulimit", "number", "CPU time limit in cores; 0 is unlimited.", default="0", minimum=0, maximum=8192,
           privilege=CPU, change="live"),
    Option("cpuunits", "integer", "CPU weight.", minimum=0, maximum=500_000, privilege=CPU, change="live"),
    Option("memory", "integer", "RAM limit in MiB.", default="512", minimum=16, maximum=MAX_MEMORY_MIB, hint=MIB_HINT,
           privilege=MEMORY, change="live"),
    Option("swap", "integer", "Swap limit in MiB.", default="512", minimum=0, maximum=MAX_MEMORY_MIB, hint=MIB_HINT,
           privilege=MEMORY, change="live"),
    Option("rootfs", "properties", "Root file system.", privilege=DISK, default_key="volume", properties=_MOUNT),
    Option("mp", "properties", "A mount point.", count=256, privilege=DISK, default_key="volume",
           properties=(*_MOUNT, Option("mp", "string", "Path inside the container.", check=formats.mount_path))),
    Option("net", "properties", "A network interface.", count=32, privilege=NETWORK, change="live", default_key="name",
           cautions=formats.address_cautions, properties=(
        Option("name", "string", "Name inside the container.", pattern="[A-Za-z0-9_.:-]+", hint="a name such as eth0"),
        Option("type", "string", "Interface type.", default="veth", choices=("veth",)),
        Option("hwaddr", "string", "MAC address.", pattern=MAC, hint=MAC_HINT),
        Option("ip", "string", "IPv4 address in CIDR form, dhcp or manual.", tolerant=True,
               check=partial(formats.address, 4, words=("dhcp", "manual"))),
        Option("gw", "string", "IPv4 gateway.", check=partial(formats.address, 4), tolerant=True),
        Option("ip6", "string", "IPv6 address in CIDR form, auto, dhcp or manual.", tolerant=True,
               check=partial(formats.address, 6, words=("auto", "dhcp", "manual"))),
        Option("gw6", "string", "IPv6 gateway.", check=partial(formats.address, 6), tolerant=True),
        *NIC,
        Option("host-managed", "boolean", "Not needed: a container with an entrypoint always gets its addresses.", default="0"),
        Option("rate", "number", "Rate limit in MB/s.", minimum=0),
    )),
    Option("features", "properties", "Extra kernel features. In an unprivileged container, nesting needs only VM.Allocate.",
           properties=(
        Option("nesting", "boolean", "Allow nested containers.", default="0"),
        Option("keyctl", "boolean", "Allow the keyctl system call. It is always allowed.", default="1", support=IGNORED),
        Option("fuse", "boolean", "Allow FUSE mounts.", default="0"),
        Option("mknod", "boolean", "Allow creating device nodes.", default="0", support=IGNORED),
        Option("mount", "string", "File system types that may be mounted.",
               pattern=formats.list_of("[A-Za-z0-9_.]+"), hint="types such as nfs;cifs"),
        Option("force_rw_sys", "boolean", "Mount /sys read-write.", default="0"),
    )),
    Option("dev", "properties", "A host device.", count=256, default_key="path", properties=(
        Option("path", "string", "Path below /dev.", pattern=r"/dev(/(?!\.\.?(/|$))[^/\s]*)+",
               hint="a path such as /dev/net/tun"),
        Option("uid", "integer", "Owner in the container.", default="0", minimum=0),
        Option("gid", "integer", "Group in the container.", default="0", minimum=0),
        Option("mode", "string", "File mode.", default="0660", pattern="0?[0-7]{3}", hint="a mode such as 0660"),
        Option("deny-write", "boolean", "Forbid writes. Privileged containers only.", default="0"),
    )),
    Option("tty", "integer", "Number of terminals.", default="2", minimum=0, maximum=6, privilege=GENERAL),
    Option("console", "boolean", "Provide /dev/console.", default="1", privilege=GENERAL, support=IGNORED),
    Option("cmode", "string", "What the console connects to.", default="tty", choices=("tty", "console", "shell"),
           privilege=GENERAL, change="immediate"),
    Option("timezone", "string", "Time zone, or host.", privilege=GENERAL, pattern=r"[\w+-]+(/[\w+-]+)*",
           hint="a name such as Europe/Berlin"),
    Option("entrypoint", "string", "Command to run as the first process, with shell quoting.", default="/sbin/init",
           check=formats.arguments, privilege=GENERAL),
    Option("env", "string", "Environment of the first process, such as A=1 B='x y'.", check=formats.arguments,
           privilege=GENERAL),
    Option("image", "properties", "The OCI image of the root file system.", privilege=GENERAL, change="immediate", properties=(
        Option("archive", "string", "Name of the file from which it was unpacked."),
        Option("entrypoint", "string", "Digest of its command. An update keeps an entrypoint that differs."),
    )),
    Option("previous-image", "string", "The settings to which an image update can be rolled back.", privilege=GENERAL,
           change="immediate"),
    Option("debug", "boolean", "Log the start in detail.", default="0", privilege=GENERAL, support=IGNORED),
)
# fmt: on
