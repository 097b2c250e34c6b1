"""`/cluster/quotas`: the limits and usage of pools."""

import re

from gateway.call import Call
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import NULL, Value, integer, many, record, text, words
from kvorum.config.quotas import RESOURCES
from kvorum.config.sizes import MIB
from kvorum.v1 import quota_pb2 as pb

# As MiB or GiB, this would be more than any cluster has.
_BYTES_FROM = 64 << 20


def _row(quota: pb.PoolQuota) -> dict[str, Value]:
    return {
        "poolid": quota.pool,
        "limits": {name: quota.limits[name] for name in RESOURCES if name in quota.limits},
        "used": {name: quota.used.get(name, 0) for name in RESOURCES},
        "warnings": [*quota.warnings],
    }


def _limit(name: str, value: str) -> str:
    """Return a limit with its unit if it is a number of bytes, as a client writes back what it has read."""
    is_bytes = RESOURCES[name].unit and re.fullmatch(r"[0-9]{1,20}", value) and int(value) >= _BYTES_FROM
    return f"{-(-int(value) // MIB)}M" if is_bytes else value


async def update_quota(call: Call) -> Value:
    given = {name: call.text(name) for name in RESOURCES if call.has(name)}
    request = pb.UpdatePoolQuotaRequest(
        pool=call.text("poolid"),
        limits={name: _limit(name, value) for name, value in given.items() if value},
        delete_keys=[*call.words("delete"), *(name for name, value in given.items() if not value)],
    )
    await call.agent.ask(request)
    return None


_BYTES_NOTE = f" From {_BYTES_FROM} on it is in bytes, as in responses."
_POOLID = text("Pool ID, such as web or shop/web", max_length=128)
_UNITS = {name: "Bytes" if one.unit else "Count" for name, one in RESOURCES.items()}
_QUOTA = record(
    {
        "poolid": text(),
        "limits": record(
            {name: integer(f"{unit}; absent if unlimited", optional=True) for name, unit in _UNITS.items()}
        ),
        "used": record({name: integer(unit) for name, unit in _UNITS.items()}),
        "warnings": many(text()),
    }
)

OPERATIONS = (
    rpc_operation(
        "GET",
        "/cluster/quotas",
        "QuotaService/ListPoolQuotas",
        "List the limits and usage of one pool, or of all pools that have a quota",
        parameters={"poolid": _POOLID.as_optional()},
        fields={"poolid": "pool"},
        result=many(_QUOTA),
        respond=lambda response: [_row(quota) for quota in response.quotas],
    ),
    Operation(
        method="PUT",
        path="/cluster/quotas",
        summary="Set or remove a pool's limits",
        handler=update_quota,
        rpc="QuotaService/UpdatePoolQuota",
        parameters={
            "poolid": _POOLID,
            **{
                name: text(one.description + (_BYTES_NOTE if one.unit else ""), optional=True)
                for name, one in RESOURCES.items()
            },
            "delete": words("Resources to make unlimited", optional=True),
        },
        result=NULL,
    ),
)
