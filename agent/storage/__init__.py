"""Volume management for the storages in storage.cfg: VM disks, container file systems, templates and images.

This package creates, lists, inspects and deletes volumes. It keeps no index of its own and parses only image headers.
Callers decide which guest may use a volume; `Storages` refuses to change one that anything else uses.
"""

from agent.storage.driver import SnapshotMethod, Status, VolumeInfo
from agent.storage.manager import Storages
from agent.storage.naming import Content, ImageFormat

__all__ = ["Content", "ImageFormat", "SnapshotMethod", "Status", "Storages", "VolumeInfo"]
