"""Access rules of VolumeCopyService. A copy can give any guest another's data, so only root makes one."""

from agent.access.authz.rule import NODES, ROOT, service

RULES = service("VolumeCopyService", CopyVolume=ROOT, ReceiveVolumeCopy=NODES)
