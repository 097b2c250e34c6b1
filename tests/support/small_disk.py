"""A small file system that a test can fill."""

import subprocess
from contextlib import contextmanager


@contextmanager
def small_disk(path, mib):
    subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "-o", f"size={mib}M", "small", path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)
