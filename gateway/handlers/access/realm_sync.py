"""`/cluster/jobs/realm-sync`: scheduled syncs of LDAP and Active Directory realms."""

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, TASK, digest_of, version_of
from gateway.handlers.storages.backup_jobs import RESULT_FIELDS, result_fields
from gateway.handlers.storages.backups import option_values
from gateway.operation import Operation
from gateway.option_schemas import option_parameters, typed_value
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, integer, many, record, text, words
from kvorum.config.backup import REALM_SYNC_JOB, REALM_SYNC_OPTIONS
from kvorum.v1 import realm_sync_pb2 as pb

_CHANGEABLE = {name: option for name, option in REALM_SYNC_OPTIONS.items() if not option.fixed}


def _rows(response: pb.ListRealmSyncJobsResponse) -> list[Value]:
    return [
        {
            name: typed_value(REALM_SYNC_OPTIONS.get(name), value)
            for name, value in sorted({"enabled": "1", **job.options}.items())
        }
        | {key: value for key, value in (("next-run", job.next_run_time), ("problem", job.problem)) if value}
        | result_fields(job)
        | {"id": job.id, "type": REALM_SYNC_JOB, "digest": digest_of(response.version)}
        for job in response.jobs
    ]


async def create(call: Call) -> None:
    options = option_values(call, _CHANGEABLE)
    request = pb.CreateRealmSyncJobRequest(id=call.text("id"), realm=call.text("realm"), options=options)
    await call.agent.ask(request)


async def update(call: Call) -> None:
    request = pb.UpdateRealmSyncJobRequest(
        id=call.text("id"),
        options=option_values(call, _CHANGEABLE),
        delete_keys=call.words("delete"),
        expected_version=version_of(call.text("digest")),
    )
    await call.agent.ask(request)


_JOBS, _RPC = "/cluster/jobs/realm-sync", "RealmSyncJobService"
_ITEM, _LIST = f"{_JOBS}/{{id}}", f"{_RPC}/ListRealmSyncJobs"
_ID = {"id": text("Job ID", max_length=64)}
_OPTIONS = option_parameters(_CHANGEABLE.values())
_JOB = record(
    {
        "id": text(),
        "enabled": integer(),
        "enable-new": integer(optional=True),
        **dict.fromkeys(("realm", "schedule", "scope", "remove-vanished", "comment", "problem"), text(optional=True)),
        "next-run": integer(optional=True),
        **RESULT_FIELDS,
    },
    is_open=True,
)
OPERATIONS = (
    rpc_operation("GET", _JOBS, _LIST, "List realm sync jobs", result=many(_JOB), respond=_rows),
    rpc_operation(
        "GET", _ITEM, _LIST, "Get a realm sync job", parameters=_ID, result=_JOB, respond=lambda one: _rows(one)[0]
    ),
    Operation(
        method="POST",
        path=_ITEM,
        summary="Create a realm sync job",
        handler=create,
        rpc=f"{_RPC}/CreateRealmSyncJob",
        parameters={**_ID, **_OPTIONS, "realm": text(REALM_SYNC_OPTIONS["realm"].help, max_length=32)},
    ),
    Operation(
        method="PUT",
        path=_ITEM,
        summary="Update a realm sync job",
        handler=update,
        rpc=f"{_RPC}/UpdateRealmSyncJob",
        parameters={**_ID, **_OPTIONS, "delete": words("Options to remove", optional=True), "digest": DIGEST},
    ),
    rpc_operation("DELETE", _ITEM, f"{_RPC}/DeleteRealmSyncJob", "Delete a realm sync job", parameters=_ID),
    rpc_operation(
        "POST", f"{_ITEM}/run", f"{_RPC}/RunRealmSyncJob", "Run a realm sync job now", parameters=_ID, result=TASK
    ),
)
