"""Examples for CephService and its routes."""

import json

from kvorum.v1 import ceph_pb2 as pb

_DAEMONS = [{"name": "n1", "state": "running"}]
_WARNING = {"code": "OSD_DOWN", "severity": "warning", "message": "x", "remedy": "x", "muted": 0}
_OSD = {"id": 0, "host": "n1", "leaf": 1, "total_space": 2, "bytes_used": 1}
_REPORTS = {
    **dict.fromkeys(("mon", "mgr", "mds"), _DAEMONS),
    **{name: [{"name": "x"}] for name in ("fs", "rules", "config-db")},
    **dict.fromkeys(("config", "crush"), "x"),
    "summary": {"configured": 1, "health": "HEALTH_WARN", "warnings": [_WARNING]},
    "flags": [{"name": "noout", "description": "x", "value": 1}],
    "mutes": [{"code": "OSD_DOWN", "sticky": 0}],
    "safety": {"safe": 0, "status": "x"},
    "log": [{"n": 1, "t": "x"}],
    "osd": {"flags": "x", "root": {"leaf": 0, "children": [_OSD]}},
    "osd-metadata": {"osd": {"id": 0}, "devices": [{"device": "block"}]},
    "osd-volume": {"lv_name": "x"},
    "pool": [{"pool_name": "x", "size": 3}],
    "pool-status": {"name": "x"},
}

ANSWERS = {"GetCephReport": lambda request: pb.GetCephReportResponse(json=json.dumps(_REPORTS.get(request.report, {})))}
