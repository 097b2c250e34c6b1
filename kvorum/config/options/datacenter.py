"""The options of `datacenter.cfg`. Names and formats follow Proxmox VE."""

import ipaddress
from functools import partial

from kvorum.config.datacenter import DATACENTER_CFG
from kvorum.config.properties import parse_int, parse_properties
from kvorum.errors import InvalidInput
from kvorum.ids import VMID_MAX, VMID_MIN

from .common import BWLIMIT, LOCATION, NOTES
from .files import OptionFile, Settings
from .formats import TAG
from .model import IGNORED, Option

# Users without Sys.Audit on `/` see only these.
PUBLIC_KEYS = ("console", "tag-style")


def rate_limit(settings: Settings, operation: str) -> int:
    """Return the `bwlimit` of a clone, migration, move or restore in bytes per second, or 0."""
    return int(settings.text(f"bwlimit.{operation}") or settings.text("bwlimit.default") or 0) << 10


def check_network(text: str) -> str:
    """Return a normalised CIDR, or an empty string for none. Raises InvalidInput."""
    try:
        return str(ipaddress.ip_network(text, strict=False)) if text else ""
    except ValueError:
        remedy = "use a CIDR such as 10.1.0.0/24"
        raise InvalidInput(
            f"invalid migration network {text[:60]!r}", field="migration_network", remedy=remedy
        ) from None


def _check_compression(text: str) -> None:
    found = parse_properties(text, default_key="type")
    if found.get("compression") and (found["compression"] == "zstd") != (parse_int(found.get("channels") or "1") > 1):
        raise InvalidInput("compression must be xbzrle with one channel, or zstd with several")


def _check_id_range(text: str) -> None:
    found = parse_properties(text)
    if parse_int(found.get("lower") or str(VMID_MIN)) >= parse_int(found.get("upper") or str(VMID_MAX + 1)):
        raise InvalidInput("lower must be less than upper")


_ignored = partial(Option, support=IGNORED)
_TAG_COLOR = f"{TAG}(:[0-9A-Fa-f]{{6}}){{1,2}}"
_tags = partial(Option, separator=";", pattern=TAG, hint="letters, digits and _+.-")
_percent = partial(Option, minimum=0, maximum=100)
_ENCRYPTION = _ignored(
    "type", "string", "Transport.", default="secure", choices=("secure", "insecure"), reason="TLS is always used"
)
_NOT_IN_UI = "only other clients read it"
_NOTIFY = "configure notification targets and matchers"

# fmt: off
DATACENTER = OptionFile(
    DATACENTER_CFG,
    NOTES,
    BWLIMIT,
    Option("migration", "properties", "How guests are migrated.", label="Migration", default_key="type",
           check=_check_compression, properties=(
        _ENCRYPTION,
        Option("network", "string", "CIDR of the network that carries migrations.", label="Network", check=check_network),
        Option("channels", "integer", "Connections for a VM's memory.", label="Channels", default="1", minimum=1, maximum=16),
        Option("compression", "string", "xbzrle needs one channel, and zstd several.", label="Compression",
               choices=("xbzrle", "zstd")),
    )),
    Option("max_workers", "integer", "Concurrent outgoing migrations on each node.", label="Parallel migrations",
           default="2", minimum=1, maximum=25),
    Option("ha", "properties", "What happens to HA guests when their node shuts down.", label="HA shutdown", properties=(
        Option("shutdown_policy", "string", "conditional is freeze for a reboot and failover for a power-off.",
               label="Policy", default="conditional", choices=("freeze", "failover", "migrate", "conditional")),
        Option("shutdown_deadline", "integer", "Seconds to wait for guests to migrate.", label="Deadline",
               default="300", minimum=0, maximum=86400),
    )),
    Option("crs", "properties", "Placement and balancing of HA guests.", label="HA scheduling", properties=(
        Option("ha", "string", "Compare nodes by guest count, configured resources or measured load.", label="Mode",
               default="basic", choices=("basic", "static", "dynamic")),
        Option("memory-limit", "integer", "Percent of a node's memory that guests may be given; 0 is unlimited.",
               label="Memory limit", default="100", minimum=0, maximum=1000),
        Option("reserve-nodes", "integer", "Node failures to keep capacity for.", label="Reserved nodes", default="0",
               minimum=0, maximum=32),
        Option("ha-rebalance-on-start", "boolean", "Choose the best node when a guest starts.",
               label="Rebalance on start", default="0"),
        Option("ha-auto-rebalance", "boolean", "Migrate guests to even out the load. Needs the static or dynamic mode.",
               label="Automatic balancing", default="0"),
        _percent("ha-auto-rebalance-threshold", "number", "Imbalance, in percent, that starts balancing.",
                 label="Threshold", default="30"),
        _percent("ha-auto-rebalance-margin", "number", "Improvement, in percent, that a move must bring.",
                 label="Margin", default="10"),
        Option("ha-auto-rebalance-hold-duration", "number", "Periods of 10 seconds that the imbalance must last.",
               label="Hold duration", default="3", minimum=0, maximum=1000),
        Option("ha-auto-rebalance-cooldown", "integer", "Seconds before a moved guest may move again.", label="Cooldown",
               default="300", minimum=0, maximum=86400),
        Option("ha-auto-rebalance-moves", "integer", "Concurrent balancing moves.", label="Moves", default="2",
               minimum=1, maximum=100),
        _ignored("ha-auto-rebalance-method", "string", "Scoring method.", default="bruteforce", choices=("bruteforce", "topsis")),
    )),
    Option("next-id", "properties", "The range of suggested guest IDs.", label="Guest IDs", check=_check_id_range, properties=(
        Option("lower", "integer", "The first ID.", label="Lower", default=str(VMID_MIN), minimum=VMID_MIN, maximum=VMID_MAX),
        Option("upper", "integer", "The ID after the last.", label="Upper", default=str(VMID_MAX + 1), minimum=VMID_MIN,
               maximum=VMID_MAX + 1),
    )),
    Option("mac_prefix", "string", "The start of generated MAC addresses.", label="MAC prefix", default="BC:24:11",
           pattern=r"(?i)[0-9A-F][02468ACE](:[0-9A-F]{2}){0,3}(:[0-9A-F]?)?",
           hint="the start of a unicast address, such as 02:AA:BB"),
    Option("qm-scope", "string", "The guests that qm and pct act on. New clusters have node, as in Proxmox VE.",
           label="Scope of qm and pct", default="cluster", choices=("node", "cluster")),
    _tags("registered-tags", "string", "Tags that need Sys.Modify on / to add or remove.", label="Registered tags"),
    Option("user-tag-access", "properties", "Tags that users without Sys.Modify on / may add or remove.",
           label="User tags", properties=(
        Option("user-allow", "string", "existing allows the list, and the tags of guests that the user sees.",
               label="Allow", default="free", choices=("none", "list", "existing", "free")),
        _tags("user-allow-list", "string", "Tags, separated by semicolons.", label="List"),
    )),
    Option("tag-style", "properties", "How guest tags are shown and saved.", label="Tag style", properties=(
        Option("shape", "string", "How the web UI's tree shows tags.", label="Shape in the tree", default="circle",
               choices=("full", "circle", "dense", "none")),
        Option("ordering", "string", "Sort tags or keep their order. If unset, they are shown sorted and saved as entered.",
               label="Order", choices=("config", "alphabetical")),
        Option("case-sensitive", "boolean", "0 saves tags in lower case; 1 makes colours and permissions case-sensitive.",
               label="Case"),
        Option("color-map", "string", "TAG:BACKGROUND[:TEXT] in hex, separated by semicolons.", label="Colours",
               pattern=f"{_TAG_COLOR}(;{_TAG_COLOR})*", hint="TAG:BACKGROUND[:TEXT], such as prod:cc0000;test:003366:ffffff"),
    )),
    Option("webauthn", "properties", "The site that security keys are registered for.", label="WebAuthn", properties=(
        Option("id", "string", "Domain. Changing it invalidates all keys. Default: the origin's.", label="Domain",
               pattern=r"[\w.-]+", hint="a domain such as example.org"),
        Option("rp", "string", "Name that browsers show.", label="Name", default="Kvorum"),
        Option("origin", "string", "URL of the web UI.", label="Origin", pattern=r"https?://\S+", hint="an https:// URL"),
        Option("allow-subdomains", "boolean", "Also accept other origins in the domain.", label="Allow subdomains", default="1"),
    )),
    _ignored("consent-text", "string", "Text to accept before login.", reason=_NOT_IN_UI),
    _ignored("console", "string", "Preferred console viewer.", choices=("applet", "vv", "html5", "xtermjs"), reason=_NOT_IN_UI),
    _ignored("language", "string", "Language of the user interface.", default="en", reason=_NOT_IN_UI),
    LOCATION,
    _ignored("email_from", "string", "Sender of notifications.", reason="set from-address on the notification target"),
    Option("notify", "properties", "Optional notifications.", label="Notifications", properties=(
        Option("package-updates", "string", "always announces each node's new updates; auto is the same as never.",
               label="Package updates", default="auto", choices=("auto", "always", "never")),
        *(_ignored(event, "string", "When to notify.", reason=_NOTIFY) for event in ("fencing", "replication")),
        *(_ignored(f"target-{event}", "string", "Where to notify.", reason=_NOTIFY)
          for event in ("fencing", "package-updates", "replication")),
    )),
    _ignored("fencing", "string", "Fencing mode.", default="watchdog", choices=("watchdog", "hardware", "both"),
             reason="configure fence devices instead"),
    _ignored("http_proxy", "string", "Proxy for downloads.", pattern="https?://.+", hint="an http:// URL", secret=True),
    _ignored("keyboard", "string", "Keyboard layout for VNC.", reason="set keyboard on the VM"),
    _ignored("migration_unsecure", "boolean", "Migrate without encryption.", default="0", reason=_ENCRYPTION.reason),
    _ignored("replication", "properties", "How volumes are replicated.", default_key="type",
             properties=(_ENCRYPTION, Option("network", "string", "CIDR of the network to use."))),
    _ignored("u2f", "properties", "U2F second factors.", reason="use webauthn",
             properties=(Option("appid", "string", "Application ID."), Option("origin", "string", "URL of the web UI."))),
)
# fmt: on
