"""status.cfg, the formats that metric servers get, and sending to servers on loopback."""

import asyncio
import json
import socket
import subprocess
import time
import urllib.parse
import urllib.request
from contextlib import suppress
from types import SimpleNamespace

import pytest
from aiohttp import web
from hypothesis import given
from hypothesis import strategies as st

from agent.metrics import points, rrd_records, senders
from agent.metrics.publisher import Meter
from agent.metrics.pusher import ERRORS_KEY, Pusher
from agent.metrics.recorder import Recorder
from kvorum.config import Section, metric_servers
from kvorum.errors import InvalidInput, NotFound, Unreachable

from support.guest_fakes import FakeStore, fake_host
from support.ports import free_port

NOW = int(time.time())
ODD = 'a b,c=d"e\\'


def server(type_="influxdb", **options):
    entries = {"server": "127.0.0.1", **{key.replace("_", "-"): str(value) for key, value in options.items()}}
    return metric_servers.parse_server(Section.of(type_, "one", entries))


class Store(FakeStore):
    is_connected = True

    def __init__(self, files):
        super().__init__(files)
        self.published, self.reads = [], 0

    async def get(self, path, **more):
        self.reads += 1
        return await super().get(path, **more)

    async def set_status(self, values):
        self.published.append(values[ERRORS_KEY])

    async def get_status(self, key):
        raise NotFound(key)


def make_pusher(tmp_path, config, **more):
    files = {
        "nodes/n1/qemu-server/100.conf": f"name: {ODD}\nscsi0: local:100/a.raw,size=1G\ntags: 123\n",
        "nodes/n1/lxc/101.conf": "hostname: db\nrootfs: local:101/a.raw,size=2G\n",
        "status.cfg": config,
    }
    store, recorder = Store(files | more), Recorder(tmp_path / "graphs")
    size = {"name": "x", "is_template": False, "cpus": 2, "memory_bytes": 1 << 29}
    running = rrd_records.GuestLoad(status="running", uptime_s=7, cpu=0.25, received_bytes=9, root_used_bytes=5, **size)
    recorder.latest = {
        "rrd/pve-node-9.0/n1": rrd_records.node_record(Meter().node(), now_s=NOW),
        "rrd/pve-vm-9.0/100": rrd_records.guest_record(rrd_records.GuestLoad(status="stopped", **size), now_s=NOW),
        "rrd/pve-vm-9.0/101": rrd_records.guest_record(running, now_s=NOW),
        "rrd/pve-storage-9.0/n1/local": rrd_records.storage_record(10, 4, now_s=NOW),
    }
    changes = SimpleNamespace(value=lambda: 7)
    return Pusher(store, changes, fake_host(store).inventory, recorder, lambda: "n1"), store, recorder


@pytest.fixture
async def http():
    """Yield a server with its `port`, the `requests` that it got, and the `status` that it returns."""

    async def answer(request):
        found.requests.append((request.path_qs, request.headers.get("Authorization"), await request.text()))
        return web.Response(status=found.status, headers={"Location": "/moved"})

    serving = web.Server(answer)
    listener = await asyncio.get_running_loop().create_server(serving, "127.0.0.1", 0)
    found = SimpleNamespace(port=listener.sockets[0].getsockname()[1], requests=[], status=204)
    yield found
    listener.close()
    await serving.shutdown(1.0)


def test_mistakes_in_the_file_affect_only_their_server():
    text = (
        b"graphite:\r\n\tserver carbon\r\n\r\ninfluxdb: a1\n\tserver http://x\n\tport 1\n\n"
        b"influxdb: a2\n\tserver ::1\n\tport 8086\n\ttoken sesame\n\tbuckt b\n\nopentelemetry: a3\n\tserver x\n"
    )
    assert metric_servers.parse_server(metric_servers.load(text).find("graphite")).settings["port"] == "2003"
    problems = sorted(metric_servers.check_file(text))
    assert [(one.line, one.is_warning) for one in problems] == [(5, False), (11, True), (12, True), (14, False)]
    assert "sesame" not in str(problems) and "did you mean 'bucket'" in str(problems[2])


@pytest.mark.parametrize(
    "options", [{"port": ""}, {"port": "0"}, {"proto": "tcp"}, {"server": "a:1"}, {"token": "a\nb"}, {"bucket": "a\nb"}]
)
def test_invalid_changes_are_refused(options):
    section = Section.of("influxdb", "one", {"server": "a", "port": "1"})
    assert metric_servers.changed(section, {"token": "sesame", "mtu": ""}) == section
    with pytest.raises(InvalidInput) as caught:
        metric_servers.changed(section, options)
    assert caught.value.field == next(iter(options))


@given(st.lists(st.text(max_size=40).map(lambda text: f"{text}\n")), st.integers(1, 200))
def test_batches_keep_lines_whole(lines, limit):
    found, encoded = list(points.batches(lines, limit)), [line.encode() for line in lines]
    assert b"".join(found) == b"".join(encoded)
    assert all(len(batch) <= limit or batch in encoded for batch in found)


async def test_influxdb_gets_the_names_that_dashboards_query(tmp_path, http):
    config = f"influxdb: one\n\tserver 127.0.0.1\n\tport {http.port}\n\tinfluxdbproto http\n\ttimeout 8\n"
    config += "\tbucket a&b\n\tapi-path-prefix /proxy/\n"
    pusher, store, _ = make_pusher(tmp_path, config, **{"priv/metricserver/one.pw": "sesame\n"})
    await pusher.push()
    ((path, authorization, body),) = http.requests
    assert (path, authorization) == ("/proxy/api/v2/write?org=proxmox&bucket=a%26b", "Token sesame")
    lines = {line.partition(" ")[0]: line for line in body.splitlines()}
    assert {f"{name},object=nodes,host=n1" for name in ("system", "cpustat", "memory", "blockstat")} < lines.keys()
    assert "nics,object=nodes,host=n1,instance=lo" in lines
    assert lines["system,object=lxc,vmid=101,nodename=n1,host=db"].split()[1:] == [
        'cpu=0.25,cpus=2,disk=5,maxdisk=2147483648,maxmem=536870912,name="db",netin=9,status="running",type="lxc",uptime=7',
        f"{NOW}000000000",
    ]
    assert "total=10" in lines["system,object=storages,nodename=n1,host=local,type=dir"]
    for http.status in (401, 307, 204):
        await pusher.push()
    _, denied, moved, recovered = store.published
    assert b"HTTP 401; check the token" in denied and b"HTTP 307" in moved and recovered == b""
    assert len(http.requests) == 4


async def test_one_failing_server_does_not_stop_another(tmp_path):
    received = asyncio.Future()

    async def read(reader, writer):
        received.set_result((await reader.read()).decode())
        writer.close()

    async with await asyncio.start_server(read, "127.0.0.1", 0) as listener:
        config = f"graphite: up\n\tserver 127.0.0.1\n\tport {listener.sockets[0].getsockname()[1]}\n\tproto tcp\n\ttimeout 8\n\n"
        config += (
            f"graphite: down\n\tserver 127.0.0.1\n\tport {free_port()}\n\ninfluxdb: bad\n\ngraphite: off\n\tdisable 1\n"
        )
        pusher, store, _ = make_pusher(tmp_path, config)
        await pusher.push()
        lines = (await received).splitlines()
    assert {f"proxmox.lxc.101.cpu 0.25 {NOW}", f"proxmox.storages.n1.local.used 4 {NOW}"} < set(lines)
    assert any(line.startswith("proxmox.nodes.n1.cpustat.avg1 ") for line in lines)
    errors = json.loads(store.published[0])
    assert errors.keys() == {"down", "bad"} and errors["down"].endswith("Connection refused")


async def test_udp_packets_fit_the_mtu():
    with socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", 0))
        await senders.send(server(port=listener.getsockname()[1], mtu=512), "", ["x" * 99 + "\n"] * 9)
        assert [len(listener.recv(2000)) for _ in range(3)] == [400, 400, 100]


async def test_a_probe_asks_for_health_and_names_the_cause(http):
    await senders.probe(server(port=http.port, influxdbproto="http", timeout=8), "")
    assert http.requests == [("/health", None, "")]
    for port, protocol, cause in ((free_port(), "http", "refused"), (http.port, "https", "TLS handshake")):
        with pytest.raises(Unreachable, match=cause):
            await senders.probe(server(port=port, influxdbproto=protocol, timeout=8), "")


async def test_without_servers_a_sample_reads_nothing_until_an_export_asks_for_history(tmp_path):
    pusher, store, recorder = make_pusher(tmp_path, "")
    for _ in range(3):
        await pusher.push()
    assert (store.reads, store.published) == (1, [b""])
    ((_, values),) = await pusher.export(start_s=0, with_history=True)
    assert {
        ("lxc/101", "disk_used", 5),
        ("qemu/100", "disk_total", 1 << 30),
        ("storage/n1/local", "disk_used", 4),
    } < set(values)
    assert ("qemu/100", "cpu_current", 0) not in values
    for later_s in (0, 10, 1805):
        recorder.latest["rrd/pve-node-9.0/n1"] = rrd_records.node_record(Meter().node(), now_s=NOW + later_s)
        await pusher.push()
    assert [at_s - NOW for at_s, _ in await pusher.export(start_s=0, with_history=True)] == [10, 1805]
    assert len(await pusher.export(start_s=NOW + 10, with_history=True)) == 1


@pytest.mark.soak
async def test_a_real_influxdb_stores_what_it_gets_over_udp_and_its_graphite_port(tmp_path):
    admin, query, udp, carbon = (free_port() for _ in range(4))
    (tmp_path / "conf").write_text(
        f"""reporting-disabled = true
        bind-address = "127.0.0.1:{admin}"
        meta = {{dir = "{tmp_path}/meta"}}
        data = {{dir = "{tmp_path}/data", wal-dir = "{tmp_path}/wal"}}
        http = {{bind-address = "127.0.0.1:{query}"}}
        monitor = {{store-enabled = false}}
        [[udp]]
        enabled = true
        bind-address = "127.0.0.1:{udp}"
        database = "pve"
        [[graphite]]
        enabled = true
        bind-address = "127.0.0.1:{carbon}"
        database = "pve"
        """
    )
    config = f"influxdb: udp\n\tserver 127.0.0.1\n\tport {udp}\n\n"
    config += f"graphite: tcp\n\tserver 127.0.0.1\n\tport {carbon}\n\tproto tcp\n"
    pusher, _, _ = make_pusher(tmp_path, config)
    text = """SELECT "name", "tags", host, maxdisk FROM system WHERE object = 'qemu'; SELECT memtotal FROM memory;
        SELECT value FROM "proxmox.lxc.101.cpu\""""
    url = f"http://127.0.0.1:{query}/query?{urllib.parse.urlencode({'db': 'pve', 'q': text})}"

    def rows():
        with (
            suppress(OSError, KeyError),
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as answer,
        ):
            return [result["series"][0]["values"][0][1:] for result in json.load(answer)["results"]]
        return None

    process = await asyncio.create_subprocess_exec("influxd", "-config", tmp_path / "conf", stderr=subprocess.DEVNULL)
    try:
        async with asyncio.timeout(60):
            while not (found := await asyncio.to_thread(rows)):
                await pusher.push()
                await asyncio.sleep(0.5)
    finally:
        process.kill()
        await process.wait()
    assert found == [[ODD, "123", ODD.replace("\\", "_"), 1 << 30], [Meter().node().memory_bytes], [0.25]]
