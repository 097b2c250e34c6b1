"""Installation of the test images into a lab's storages.

- /srv/shared/images/micro.raw: micro guest; copy it to a volume, because it writes to its disk.
- /srv/shared/images/{vmlinux,initrd.cpio}: Linux guest, for `-kernel` and `-initrd`.
- {/var/lib/vz,/srv/shared}/template/cache/busybox.tar.gz: container template.
"""

import shutil
from collections.abc import Mapping
from pathlib import Path

from lab import requirements
from lab.images import cache, container, linux, micro
from lab.layout import LabLayout


def build_all() -> dict[str, Path]:
    """Build all images and return their cache paths by file name. Raises KvorumError if one cannot be built."""
    requirements.check(requirements.IMAGE_PROGRAMS)
    image = linux.build()
    return {
        "micro.raw": micro.build(),
        "vmlinux": image.kernel,
        "initrd.cpio": image.initrd,
        container.FILE_NAME: container.build(),
    }


def provide(layout: LabLayout, nodes: int, built: Mapping[str, Path]) -> None:
    """Install the images that `build_all` returned."""
    images = layout.shared / "images"
    images.mkdir(exist_ok=True)
    shutil.copyfile(built["micro.raw"], images / "micro.raw")
    for name in ("vmlinux", "initrd.cpio"):
        cache.link_or_copy(built[name], images / name)
    storages = [layout.shared, *(layout.node(number).disk / "var/lib/vz" for number in range(1, nodes + 1))]
    for storage in storages:
        cache.link_or_copy(built[container.FILE_NAME], storage / "template/cache" / container.FILE_NAME)
