"""The options of a node's `nodes/NAME/config`. Names and formats follow Proxmox VE."""

from kvorum.acme import ACCOUNT_HINT, ACCOUNT_NAME, DEFAULT_ACCOUNT, STANDALONE, check_names
from kvorum.config.properties import split_list

from .common import LOCATION, MAC, MAC_HINT, NOTES
from .files import OptionFile
from .model import IGNORED, Option

# fmt: off
ACME_DOMAIN = Option("acmedomain", "properties", "A further name for the ACME certificate.", label="ACME domain", count=6,
                     default_key="domain", properties=(
    Option("domain", "string", "Host name; an address without a DNS plugin, or a wildcard with one.", label="Domain",
           required=True, check=lambda name: check_names([name], by_dns=name.startswith("*."))),
    Option("plugin", "string", "DNS plugin, or standalone for http-01.", label="Plugin", default=STANDALONE,
           pattern=ACCOUNT_NAME, hint=ACCOUNT_HINT, refers_to="acme-plugin"),
    Option("alias", "string", "Name for a DNS challenge.", support=IGNORED,
           reason="the CNAME record of _acme-challenge is followed without it"),
))
NODE = OptionFile(
    "config",
    NOTES,
    Option("startall-onboot-delay", "integer", "Seconds to wait after the node boots before starting its guests.",
           label="Start delay", default="0", minimum=0, maximum=300),
    Option("ballooning-target", "integer", "Memory usage, in percent, that ballooning aims for.",
           label="Ballooning target", default="80", minimum=0, maximum=100),
    Option("failure-domain", "string", "The node's room or rack. Votes are spread over these.", label="Failure domain",
           pattern=r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", hint="up to 63 letters, digits, dots, hyphens and underscores"),
    Option("acme", "properties", "The node's ACME certificate.", label="ACME", default_key="account", properties=(
        Option("account", "string", "ACME account.", label="Account", default=DEFAULT_ACCOUNT, pattern=ACCOUNT_NAME,
               hint=ACCOUNT_HINT),
        Option("domains", "string", "Host names or addresses, separated by semicolons.", label="Domains", separator=";",
               check=lambda names: check_names(split_list(names))),
    )),
    ACME_DOMAIN,
    LOCATION,
    Option("wakeonlan", "properties", "Wake-on-LAN.", support=IGNORED, default_key="mac", properties=(
        Option("mac", "string", "The node's MAC address.", pattern=MAC, hint=MAC_HINT),
        Option("bind-interface", "string", "Interface to send from."),
        Option("broadcast-address", "string", "IPv4 address to send to."),
    )),
)
# fmt: on


def node_config_path(node: str) -> str:
    return f"nodes/{node}/{NODE.path}"
