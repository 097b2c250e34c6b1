"""Run all collectors of the stock prometheus-pve-exporter against the lab and check the metrics."""

import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import requests

from api.api_lab import Served
from api.checks import Check, run
from support.ports import free_port

CLIENT = "prometheus-pve-exporter"
START_S = 60.0


@contextmanager
def exporter(program: Path, served: Served, directory: Path) -> Iterator[str]:
    """Run the exporter and yield its address. It logs to `exporter.log`."""
    user, name, secret = served.token
    settings = directory / "pve.yml"
    settings.touch(mode=0o600)
    # JSON is valid YAML.
    settings.write_text(
        json.dumps({"default": {"user": user, "token_name": name, "token_value": secret, "verify_ssl": False}})
    )
    address = f"127.0.0.1:{free_port()}"
    command = [str(program), "--config.file", str(settings), "--web.listen-address", address]
    with (directory / "exporter.log").open("w") as log:
        process = subprocess.Popen(
            command, stdout=log, stderr=log, env={"PATH": os.defpath, "PYTHONWARNINGS": "ignore"}
        )
    try:
        deadline = time.monotonic() + START_S
        while not _answers(address):
            assert process.poll() is None and time.monotonic() < deadline, (directory / "exporter.log").read_text()
            time.sleep(0.2)
        yield address
    finally:
        process.terminate()
        process.wait(timeout=20)


def _answers(address: str) -> bool:
    try:
        return requests.get(f"http://{address}/", timeout=5).ok
    except requests.ConnectionError:
        return False


def check(served: Served, program: Path, directory: Path) -> list[Check]:
    """Requires VM 100 on n1."""
    with exporter(program, served, directory) as address:

        def metrics(**collectors: int) -> str:
            parameters = {"target": served.address, "cluster": 0, "node": 0} | collectors
            answer = requests.get(f"http://{address}/pve", params=parameters, timeout=60)
            assert answer.ok, f"{answer.status_code}: {(directory / 'exporter.log').read_text()[-600:]}"
            return answer.text

        def it_reads_the_cluster() -> None:
            found = metrics(cluster=1)
            for wanted in (
                r'pve_up\{id="node/n1"\} 1',
                r'pve_up\{id="node/n2"\} 1',
                r'pve_up\{id="qemu/100"\} ',
                r'pve_version_info\{.*release="9',
                r'pve_cluster_info\{.*nodes="2"',
                r'pve_node_info\{.*id="node/n1"',
                r'pve_guest_info\{.*id="qemu/100"',
                r'pve_storage_info\{.*id="storage/n1/local"',
                r'pve_memory_size_bytes\{id="qemu/100"\}',
                r"pve_not_backed_up",
            ):
                assert re.search(wanted, found), f"{wanted} is not in:\n{found}"

        def it_reads_each_node() -> None:
            assert 'pve_onboot_status{id="qemu/100"' in metrics(node=1)

        found = run(CLIENT, [it_reads_the_cluster, it_reads_each_node])

        def its_log_has_no_error() -> None:
            output = (directory / "exporter.log").read_text()
            assert "Traceback" not in output and "Exception" not in output, output[-600:]

        return [*found, *run(CLIENT, [its_log_has_no_error])]
