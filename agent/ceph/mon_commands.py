"""Sends JSON commands to Ceph's monitors, and prints each one's status, output and message.

Debian's Python runs this file, because python3-rados is not in Kvorum's environment. Unlike the `ceph` program, it sends
several commands over one connection and does not first download and parse the descriptions of all commands.

    mon_commands.py CONFIG KEYRING <COMMANDS
"""

import json
import sys

import rados

TIMEOUTS = {"client_mount_timeout": "10", "rados_mon_op_timeout": "25"}
# The monitors pass the manager's other commands on.
FOR_MANAGER = ("osd destroy", "osd purge")


def main() -> None:
    answers = []
    try:
        with rados.Rados(conffile=sys.argv[1], conf={"keyring": sys.argv[2], **TIMEOUTS}) as cluster:
            for command in json.load(sys.stdin):
                send = cluster.mgr_command if command["prefix"] in FOR_MANAGER else cluster.mon_command
                status, output, message = send(json.dumps(command), b"")
                # Maps are binary.
                answers.append((-status, output.decode("latin-1"), message))
    except rados.Error as error:
        sys.exit(str(error))
    json.dump(answers, sys.stdout)


if __name__ == "__main__":
    main()
