"""`/cluster/quotas`: the limits and usage of pools."""

from gateway.call import Call
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import NULL, Value, integer, many, record, text, words
from kvorum.config.quotas import RESOURCES
from kvorum.v1 import quota_pb2 as pb


def _row(quota: pb.PoolQuota) -> dict[str, Value]:
    return {
        "poolid": quota.pool,
        "limits": {name: quota.limits[name] for name in RESOURCES if name in quota.limits},
        "used": {name: quota.used.get(name, 0) for name in RESOURCES},
        "warnings": [*quota.warnings],
    }


async def update_quota(call: Call) -> Value:
    given = {name: call.text(name) for name in RESOURCES if call.has(name)}
    request = pb.UpdatePoolQuotaRequest(
        pool=call.text("poolid"),
        limits={name: value for name, value in given.items() if value},
        delete_keys=[*call.words("delete"), *(name for name, value in given.items() if not value)],
    )
    await call.agent.ask(request)
    return None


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
            **{name: text(one.description, optional=True) for name, one in RESOURCES.items()},
            "delete": words("Resources to make unlimited", optional=True),
        },
        result=NULL,
    ),
)
