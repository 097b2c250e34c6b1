"""Shell scripts that stand in for QEMU in the accelerator probe."""

from agent.hypervisors.kvm.accel import EXIT_CODE

WORKS = f"exit {EXIT_CODE}"
FAILS = "exit 1"
# Nothing finishes, with either accelerator.
BUSY = "exec sleep 600"
SPINS = "while :; do :; done"


def under_kvm(script):
    """Return a script that runs `script` under KVM and works under TCG."""
    return f'case "$*" in *accel=kvm*) {script};; esac; {WORKS}'


def write_emulator(path, script):
    # Replace the file, because a probe may be running it.
    staged = path.with_suffix(".new")
    staged.write_text(f"#!/bin/sh\n{script}\n")
    staged.chmod(0o755)
    return staged.replace(path)
