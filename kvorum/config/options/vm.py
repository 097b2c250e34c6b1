"""VM options. Names and formats follow Proxmox VE."""

from dataclasses import replace

from kvorum.config import cloudinit, mappings
from kvorum.config._nic_models import NIC_MODELS as NIC_MODELS  # noqa: PLC0414 - re-exported
from kvorum.config.guest import DRIVE_BUSES

from . import formats
from .common import COMMON, DNS_HINT, DNS_NAME, MAC, MAC_HINT, MAX_MEMORY_MIB, MIB_HINT, NIC, VOLUME
from .model import CLOUDINIT, CPU, DISK, GENERAL, HARDWARE, IGNORED, MEMORY, NETWORK, REFUSED, Option

_DIRECTIONS = {"": "Total", "_rd": "Read", "_wr": "Write"}

# fmt: off
_VOLUME = (Option("file", "string", "A volume, STORAGE:GIB for a new one, a host path, or none.", refers_to="volume"), *VOLUME)
_DRIVE = (
    *_VOLUME,
    Option("media", "string", "Drive type.", default="disk", choices=("disk", "cdrom")),
    Option("cache", "string", "Host cache mode.", default="none",
           choices=("none", "writethrough", "writeback", "unsafe", "directsync")),
    Option("aio", "string", "I/O backend. Default: io_uring, except on LVM and CIFS.", choices=("native", "threads", "io_uring")),
    Option("discard", "string", "Pass TRIM requests to the storage.", default="ignore", choices=("ignore", "on"),
           tolerant=True),
    Option("detect_zeroes", "boolean", "Optimise writes of zeroes.", default="1"),
    Option("ssd", "boolean", "Present the disk as an SSD.", default="0"),
    Option("serial", "string", "Serial number.", pattern=r"[-%A-Za-z0-9_.!~*'()+ ]+", hint="letters, digits and _.+-"),
    Option("snapshot", "boolean", "Discard writes when the VM stops.", default="0"),
    Option("iothread", "boolean", "Use a dedicated I/O thread.", default="0"),
    *(Option(f"mbps{end}", "number", f"{word} limit in MiB/s.", minimum=0) for end, word in _DIRECTIONS.items()),
    *(Option(f"iops{end}", "integer", f"{word} limit in IOPS.", minimum=0) for end, word in _DIRECTIONS.items()),
    *(Option(f"{name}{end}{suffix}", "number", f"{word} {text}.", minimum=0)
      for name, suffix, text in (
          ("mbps", "_max", "burst limit in MiB/s"), ("iops", "_max", "burst limit in IOPS"),
          ("bps", "_max_length", "burst length in seconds"), ("iops", "_max_length", "burst length in seconds"))
      for end, word in _DIRECTIONS.items()),
    *(Option(f"bps{end}", "integer", f"{word} limit in bytes/s.", support=IGNORED) for end, word in _DIRECTIONS.items()),
    Option("wwn", "string", "World Wide Name.", pattern=r"0x[0-9a-fA-F]{16}", hint="0x and 16 hex digits"),
    *(Option(name, "string", "Identification shown to the guest.", support=IGNORED)
      for name in ("model", "vendor", "product")),
    Option("rerror", "string", "Action on a read error.", choices=("ignore", "report", "stop")),
    Option("werror", "string", "Action on a write error.", choices=("enospc", "ignore", "report", "stop")),
    Option("queues", "integer", "Number of SCSI queues.", minimum=2, support=IGNORED),
    Option("scsiblock", "boolean", "Pass SCSI commands to a host device.", default="0", support=IGNORED),
)
_STORAGE = (
    *(Option(bus, "properties", "A disk or CD drive.", count=count, privilege=DISK, change="disk", default_key="file",
             properties=_DRIVE) for bus, count in DRIVE_BUSES.items()),
    Option("efidisk0", "properties", "UEFI variable store.", privilege=DISK, default_key="file", properties=(
        *_VOLUME,
        Option("efitype", "string", "Firmware size. New disks get 4m.", default="2m", choices=("2m", "4m")),
        Option("pre-enrolled-keys", "boolean", "Enable Secure Boot with the standard keys.", default="0"),
        Option("ms-cert", "string", "Records which Microsoft certificates are enrolled."),
    )),
    Option("tpmstate0", "properties", "TPM state.", privilege=DISK, default_key="file", properties=(
        *_VOLUME, Option("version", "string", "TPM version.", default="v1.2", choices=("v1.2", "v2.0")),
    )),
    Option("scsihw", "string", "SCSI controller.", default="lsi", privilege=HARDWARE,
           choices=("lsi", "lsi53c810", "megasas", "pvscsi", "virtio-scsi-pci", "virtio-scsi-single")),
    Option("boot", "properties", "Boot order.", privilege=DISK, default_key="legacy", properties=(
        Option("order", "string", "Devices, such as scsi0;ide2;net0."),
        Option("legacy", "string", "Letters for disk (c), CD (d) and network (n).", pattern="[acdn]{1,4}",
               hint="order=DEVICE;DEVICE, such as order=scsi0;ide2, or letters such as cdn", tolerant=True),
    )),
    Option("bootdisk", "string", "The disk for a legacy boot order.", privilege=DISK),
    Option("vmstatestorage", "string", "Storage for saved RAM.", privilege=DISK, change="immediate", refers_to="storage"),
    Option("virtiofs", "properties", "A shared host directory.", count=10, privilege=DISK, default_key="dirid", properties=(
        Option("dirid", "string", "A directory mapping. Its name is also the mount tag.", pattern=mappings.NAME,
               hint="a mapping name", required=True, refers_to="dir-mapping"),
        Option("cache", "string", "Caching in the guest.", default="auto", choices=("auto", "always", "metadata", "never")),
        Option("expose-xattr", "boolean", "Pass extended attributes.", default="0"),
        Option("expose-acl", "boolean", "Enforce POSIX ACLs.", default="0", support=IGNORED,
               reason="only extended attributes are passed"),
        Option("direct-io", "boolean", "Pass O_DIRECT to the host.", default="0", support=IGNORED),
    )),
)
_COMPUTE = (
    Option("cores", "integer", "Cores per socket.", default="1", minimum=1, maximum=8192, privilege=CPU),
    Option("sockets", "integer", "CPU sockets.", default="1", minimum=1, maximum=64, privilege=CPU),
    Option("vcpus", "integer", "Online vCPUs.", minimum=1, maximum=8192, privilege=CPU, change="cpu"),
    Option("smp", "integer", "Old name for sockets.", default="1", minimum=1, maximum=8192, privilege=CPU, support=IGNORED),
    Option("cpu", "properties", "CPU model and flags.", privilege=CPU, default_key="cputype", properties=(
        Option("cputype", "string", "Model, such as host or x86-64-v2-AES.", default="kvm64",
               pattern=r"[A-Za-z0-9][A-Za-z0-9._-]*", hint="a model such as host"),
        Option("flags", "string", "Flags, such as +aes;-pcid or +nested-virt.",
               pattern=formats.list_of("[+-][A-Za-z0-9._-]+"), hint="flags such as +aes;-pcid"),
        Option("hidden", "boolean", "Hide the KVM signature.", default="0"),
        Option("hv-vendor-id", "string", "Hyper-V vendor ID.", pattern="[A-Za-z0-9]{1,12}",
               hint="up to 12 letters or digits", tolerant=True),
        Option("phys-bits", "string", "Physical address width, or host.", pattern="host|[89]|[1-5][0-9]|6[0-4]",
               hint="host or a number such as 40"),
    )),
    Option("cpulimit", "number", "CPU time limit in cores; 0 is unlimited.", default="0", minimum=0, maximum=8192,
           privilege=CPU, change="live"),
    Option("cpuunits", "integer", "CPU weight.", minimum=1, maximum=500_000, privilege=CPU, change="live"),
    Option("affinity", "string", "Host CPUs to run on, such as 0,4-7.", check=formats.id_ranges, privilege=CPU, restricted=True),
    Option("numa", "boolean", "Give each socket a NUMA node.", default="0", privilege=CPU),
    Option("numa", "properties", "A NUMA node.", count=8, privilege=CPU, properties=(
        Option("cpus", "string", "Its vCPUs, such as 0-3;8.", check=formats.id_ranges),
        Option("memory", "integer", "Its RAM in MiB.", minimum=1),
        Option("hostnodes", "string", "Host NUMA nodes to allocate from.", check=formats.id_ranges),
        Option("policy", "string", "Allocation policy for hostnodes.", choices=("preferred", "bind", "interleave")),
    )),
    Option("hugepages", "string", "Huge page size in MiB.", choices=("any", "2", "1024"), privilege=CPU, restricted=True),
    Option("keephugepages", "boolean", "Keep huge pages after a stop.", default="0", privilege=CPU, restricted=True,
           support=IGNORED),
    Option("memory", "properties", "RAM in MiB.", default="512", privilege=MEMORY, change="memory", default_key="current",
           properties=(Option("current", "integer", "RAM in MiB.", minimum=1, maximum=MAX_MEMORY_MIB, hint=MIB_HINT),)),
    Option("balloon", "integer", "Minimum RAM in MiB for ballooning; 0 removes the balloon device.", minimum=0,
           maximum=MAX_MEMORY_MIB, hint=MIB_HINT, privilege=MEMORY, change="live"),
    Option("allow-ksm", "boolean", "Let the node merge memory pages that are identical to other guests'.", default="1",
           privilege=MEMORY),
    Option("shares", "integer", "Weight for automatic ballooning; 0 keeps the VM at its minimum.", default="1000",
           minimum=0, maximum=50_000, privilege=MEMORY, change="immediate"),
)
_DEVICES = (
    Option("net", "properties", "A network interface.", count=32, privilege=NETWORK, change="network",
           default_key="model", properties=(
        Option("model", "string", "NIC model.", choices=NIC_MODELS),
        Option("macaddr", "string", "MAC address.", pattern=MAC, hint=MAC_HINT),
        *(Option(model, "string", "MAC address, for this model.", pattern=MAC, hint=MAC_HINT) for model in NIC_MODELS),
        *NIC,
        Option("queues", "integer", "Number of packet queues.", minimum=0, maximum=64),
        Option("rate", "number", "Rate limit in MB/s.", minimum=0),
        Option("host-tunnel", "boolean", "Offload UDP tunnel segmentation to the host.", default="0", support=IGNORED),
    )),
    Option("arch", "string", "CPU architecture.", default="x86_64", privilege=HARDWARE, restricted=True, support=REFUSED),
    Option("bios", "string", "Firmware.", default="seabios", choices=("seabios", "ovmf"), privilege=GENERAL),
    Option("machine", "properties", "Machine type.", privilege=HARDWARE, default_key="type", properties=(
        Option("type", "string", "pc, q35, or a version such as pc-q35-7.2.", default="pc", pattern=formats.MACHINE,
               hint="pc, q35, or a version such as pc-q35-7.2", tolerant=True),
        *(Option(f"enable-{state}", "boolean", f"Let the guest suspend itself to {place}.")
          for state, place in (("s3", "RAM"), ("s4", "disk"))),
        Option("viommu", "string", "Virtual IOMMU.", choices=("intel", "virtio"), support=IGNORED),
        Option("aw-bits", "number", "Address width of the virtual IOMMU.", minimum=32, maximum=64, support=IGNORED),
    )),
    Option("hardware-version", "string", "New and imported VMs get 2, which x-vga, virtiofs and USB 2 ports need.",
           default="1", choices=("1", "2"), privilege=HARDWARE),
    Option("acpi", "boolean", "Enable ACPI.", default="1", privilege=HARDWARE),
    Option("kvm", "boolean", "Use hardware virtualisation.", default="1", privilege=HARDWARE),
    Option("hotplug", "string", "Device classes that change live: network, disk, usb, cpu, memory, cloudinit; or 0.",
           default="network,disk,usb", pattern=r"[01]|((network|disk|usb|cpu|memory|cloudinit)([,; ]+|$))+",
           hint="0 or a list such as network,disk,usb", privilege=HARDWARE),
    Option("vga", "properties", "Display.", privilege=HARDWARE, default_key="type", properties=(
        Option("type", "string", "Adapter.", default="std", choices=(
            "std", "cirrus", "vmware", "qxl", "qxl2", "qxl3", "qxl4", "virtio", "virtio-gl", "none",
            "serial0", "serial1", "serial2", "serial3")),
        Option("memory", "integer", "Video memory in MiB.", minimum=4, maximum=512),
        Option("clipboard", "string", "Clipboard sharing.", choices=("vnc",), support=IGNORED),
    )),
    Option("tablet", "boolean", "Add an absolute pointing device.", privilege=HARDWARE),
    Option("serial", "string", "A serial port.", count=4, pattern=r"socket|/dev/[^,]+", hint="socket or a path in /dev",
           privilege=HARDWARE),
    Option("parallel", "string", "A host parallel port.", count=3, support=IGNORED),
    Option("hostpci", "properties", "A host PCI device.", count=16, privilege=HARDWARE, default_key="host", properties=(
        Option("host", "string", "Addresses; 01:00 means all functions.", pattern=mappings.PCI_PATH,
               hint="a PCI address such as 0000:01:00.0"),
        Option("mapping", "string", "A cluster-wide mapping.", pattern=mappings.NAME, hint="a mapping name",
               refers_to="pci-mapping"),
        Option("pcie", "boolean", "Use a PCI Express port; needs q35.", default="0"),
        Option("rombar", "boolean", "Expose the device's ROM.", default="1"),
        Option("romfile", "string", "A ROM file in /usr/share/kvm."),
        Option("x-vga", "boolean", "Make it the primary GPU: hide KVM, and default to vga=none.", default="0"),
        Option("legacy-igd", "boolean", "Use Intel's legacy graphics mode.", default="0", support=REFUSED),
        Option("mdev", "string", "Mediated device type.", support=REFUSED),
        *(Option(name, "string", "ID shown to the guest.", support=IGNORED)
          for name in ("vendor-id", "device-id", "sub-vendor-id", "sub-device-id")),
    )),
    Option("usb", "properties", "A host USB device.", count=14, privilege=HARDWARE, change="usb", default_key="host",
           properties=(
        Option("host", "string", "Device ID, port, or spice for redirection from the viewer.",
               pattern=f"spice|{mappings.DEVICE_ID}|{mappings.USB_PATH}", hint="VENDOR:PRODUCT, BUS-PORT or spice"),
        Option("mapping", "string", "A cluster-wide mapping.", pattern=mappings.NAME, hint="a mapping name",
               refers_to="usb-mapping"),
        Option("usb3", "boolean", "Use a USB 3 controller also for Windows 7 and older."),
    )),
    Option("rng0", "properties", "Random number generator.", privilege=HARDWARE, default_key="source", properties=(
        Option("source", "string", "Host device.", choices=("/dev/urandom", "/dev/random", "/dev/hwrng")),
        Option("max_bytes", "integer", "Bytes per period.", minimum=0),
        Option("period", "integer", "Period in milliseconds.", minimum=0),
    )),
    Option("smbios1", "properties", "SMBIOS system information.", check=formats.smbios,
           privilege=HARDWARE, properties=(
        Option("uuid", "string", "SMBIOS type 1 field.", pattern=formats.UUID, hint="a UUID", tolerant=True),
        *(Option(name, "string", "SMBIOS type 1 field.")
          for name in ("manufacturer", "product", "version", "serial", "sku", "family")),
        Option("base64", "boolean", "The text fields are base64-encoded.", default="0"),
    )),
    Option("vmgenid", "string", "VM generation ID; 1 generates one and 0 disables it.", hint="0, 1 or a UUID",
           pattern=f"[01]|{formats.UUID}", privilege=GENERAL, restricted=True),
    Option("audio0", "properties", "Sound card.", privilege=HARDWARE, properties=(
        Option("device", "string", "Model.", choices=("ich9-intel-hda", "intel-hda", "AC97"), required=True),
        Option("driver", "string", "Output.", default="spice", choices=("spice", "none")),
    )),
    Option("watchdog", "properties", "Watchdog device.", privilege=HARDWARE, default_key="model", properties=(
        Option("model", "string", "Model.", default="i6300esb", choices=("i6300esb", "ib700")),
        Option("action", "string", "Action on expiry.", default="reset",
               choices=("reset", "shutdown", "poweroff", "pause", "debug", "none")),
    )),
    Option("spice_enhancements", "string", "SPICE folder sharing and streaming.", privilege=HARDWARE, restricted=True,
           support=IGNORED),
    Option("ivshmem", "string", "Memory shared with the host.", support=IGNORED),
    Option("amd-sev", "string", "AMD memory encryption.", support=REFUSED),
    Option("intel-tdx", "string", "Intel memory encryption.", support=REFUSED),
    Option("args", "string", "Extra QEMU arguments.", check=formats.arguments),
)
_CLOUD_INIT = (
    Option("ciuser", "string", "cloud-init user.", privilege=CLOUDINIT, change="immediate"),
    Option("cipassword", "string", "cloud-init password.", privilege=CLOUDINIT, change="immediate", secret=True),
    Option("citype", "string", "cloud-init data format.", choices=("nocloud", "configdrive2"),
           privilege=CLOUDINIT, change="immediate"),
    Option("ciupgrade", "boolean", "Upgrade packages at first boot.", default="1", privilege=CLOUDINIT, change="immediate"),
    Option("cicustom", "string", "Snippets that replace the generated data.", check=cloudinit.snippets, privilege=CLOUDINIT,
           change="immediate", refers_to="volume"),
    Option("ciinstance", "properties", "The instance ID from before an import. It applies until the data changes.",
           privilege=CLOUDINIT, change="immediate", properties=(
        Option("id", "string", "Instance ID.", pattern=r"[\w.-]{1,64}", hint="letters, digits and _.-"),
        Option("data", "string", "Digest of the data that the ID stands for."),
    )),
    Option("sshkeys", "string", "URL-encoded public SSH keys.", check=cloudinit.ssh_keys,
           privilege=CLOUDINIT, change="immediate"),
    Option("ipconfig", "string", "Addresses of a NIC.", check=cloudinit.subnets, cautions=formats.address_cautions,
           count=32, privilege=CLOUDINIT, change="immediate"),
    Option("nameserver", "string", "DNS servers.", check=cloudinit.name_servers,
           privilege=CLOUDINIT, change="immediate"),
    Option("searchdomain", "string", "DNS search domains.", privilege=CLOUDINIT, change="immediate"),
)
_GENERAL = (
    Option("name", "string", "Name of the VM.", pattern=DNS_NAME, hint=DNS_HINT, privilege=GENERAL, change="immediate"),
    Option("ostype", "string", "Operating system, such as l26 or win11.", default="other", privilege=GENERAL),
    Option("agent", "properties", "QEMU guest agent.", privilege=GENERAL, default_key="enabled", properties=(
        Option("enabled", "boolean", "Add the agent channel.", default="0"),
        Option("freeze-fs", "boolean", "Freeze file systems for snapshots, clones and backups.", default="1"),
        *(Option(name, "boolean", "Another name for freeze-fs.", default="1")
          for name in ("freeze-fs-on-backup", "guest-fsfreeze")),
        Option("fstrim_cloned_disks", "boolean", "Run fstrim after a disk move.", default="0", support=IGNORED),
        Option("type", "string", "Channel type.", default="virtio", choices=("virtio", "isa"), support=IGNORED),
    )),
    Option("keyboard", "string", "VNC keyboard layout.", choices=formats.KEYBOARDS, tolerant=True, privilege=GENERAL),
    Option("localtime", "boolean", "Run the clock in local time, the default for Windows.", privilege=GENERAL),
    Option("reboot", "boolean", "Allow reboots; with 0, a reboot stops the VM.", default="1", privilege=GENERAL),
    Option("autostart", "boolean", "Restart after a crash.", default="0", privilege=GENERAL, support=IGNORED),
    Option("freeze", "boolean", "Start paused.", default="0", privilege="VM.PowerMgmt", support=IGNORED),
    Option("startdate", "string", "Initial clock value.", default="now", privilege=GENERAL, support=IGNORED),
    Option("tdf", "boolean", "Compensate for timer drift.", default="0", privilege=GENERAL),
    Option("migrate_downtime", "number", "Longest migration pause in seconds.", minimum=0, privilege=GENERAL,
           change="immediate"),
    Option("migrate_speed", "integer", "Migration limit in MiB/s.", default="0", minimum=0, maximum=10**9,
           privilege=GENERAL, change="immediate"),
    Option("vmstate", "string", "", internal=True, refers_to="volume"),
    *(Option(name, "string", "", internal=True) for name in ("meta", "runningmachine", "runningcpu", "restoring")),
)
# fmt: on

# As in Proxmox VE, only a VM's start order is restricted.
_COMMON = (replace(one, restricted=one.name == "startup") for one in COMMON)
VM_OPTIONS = (*_COMMON, *_GENERAL, *_COMPUTE, *_STORAGE, *_DEVICES, *_CLOUD_INIT)
