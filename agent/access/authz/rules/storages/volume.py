"""Access rules of VolumeService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz import filters, volumes
from agent.access.authz.requirements import PerRequest, all_of, perm
from agent.access.authz.rule import NETWORK_ACCESS, SEES_STORAGE, service, users

_MANAGE = "Datastore.Allocate on /storage/{storage}, or Datastore.AllocateSpace with VM.Backup for a guest's backup"
_SHARED = "Datastore.Audit or Datastore.AllocateSpace for ISO images and templates"
_UPLOAD = (
    "Datastore.AllocateTemplate on /storage/{storage}; Datastore.Allocate to overwrite; Sys.Modify on / for snippets"
)
_FETCH = users(all_of(PerRequest(volumes.needs_to_upload, _UPLOAD), NETWORK_ACCESS))

RULES = service(
    "VolumeService",
    ListVolumes=users(SEES_STORAGE, prune=filters.volumes),
    GetVolume=users(PerRequest(volumes.needs_to_view, f"{_MANAGE}; VM.Config.Disk for a guest's disk; {_SHARED}")),
    CreateVolume=users(perm(ask.storage, "Datastore.AllocateSpace")),
    UpdateVolume=users(PerRequest(volumes.needs_to_remove, _MANAGE)),
    DeleteVolume=users(PerRequest(volumes.needs_to_remove, _MANAGE)),
    UploadVolume=users(PerRequest(volumes.needs_to_upload, _UPLOAD)),
    DownloadVolume=users(PerRequest(volumes.read, f"{_MANAGE} or disk; {_SHARED}")),
    FetchVolume=_FETCH,
    FetchCompressedVolume=_FETCH,
    GetUrlMetadata=users(NETWORK_ACCESS),
)
